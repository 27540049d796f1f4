import { existsSync, readFileSync, statSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { SUPERVISOR_VERSION_ENV } from '@understudy/store';
import { describe, expect, onTestFinished, test } from 'vitest';
import { until } from '../../../../../test/support/wait.ts';
import type { IpcLink } from '../../../../store/src/link.ts';
import { testDirectory } from '../../../../store/test/fixture.ts';
import { isProcessAlive } from '../../../src/cluster-dir/lock.ts';
import { SupervisedProcess } from '../../../src/supervisor/processes/supervised-process.ts';

interface ChildHistory {
  readonly child: SupervisedProcess;
  readonly links: IpcLink[];
  readonly pids: number[];
  readonly exits: string[];
  readonly obstacles: (string | null)[];
  readonly received: unknown[];
}

function startChild(logFile: string, program = 'child-program'): ChildHistory {
  const obstacles: (string | null)[] = [];
  const history = { links: [] as IpcLink[], pids: [] as number[], exits: [] as string[], received: [] as unknown[] };
  const child = new SupervisedProcess({
    name: 'test',
    programPath: `../test/supervisor/processes/${program}`,
    logFile,
    onStart: (link, pid) => {
      history.links.push(link);
      history.pids.push(pid);
      link.onMessage(message => history.received.push(message));
    },
    onExit: cause => history.exits.push(cause),
    onObstacle: obstacle => obstacles.push(obstacle),
  });
  onTestFinished(() => child.stop(0));
  return { child, obstacles, ...history };
}

const waitForStarts = ({ received }: ChildHistory, times: number): Promise<true> =>
  until('a child', () => received.filter(m => m === 'up').length >= times, 20_000);

describe('a supervised process', () => {
  test('is restarted when it dies, and the cause is reported', async () => {
    const history = startChild(join(testDirectory(), 'child.log'));
    await waitForStarts(history, 1);
    expect(history.child.pid).toBe(history.pids[0]);
    history.links[0]!.send({ kind: 'crash' });
    await waitForStarts(history, 2);
    process.kill(history.pids[1]!, 'SIGKILL');
    await waitForStarts(history, 3);
    expect(history.exits).toEqual(['exit code 3', 'killed by SIGKILL']);
    expect(new Set(history.pids).size).toBe(3);
    expect(history.obstacles.filter(Boolean)).toEqual([]);
  });

  test('does not run under a supervisor of another version', async () => {
    const own = { ...SUPERVISOR_VERSION_ENV };
    onTestFinished(() => void Object.assign(SUPERVISOR_VERSION_ENV, own));
    Object.assign(SUPERVISOR_VERSION_ENV, { PG_UNDERSTUDY_SUPERVISOR: '0.0.1' });
    const { exits, received } = startChild(join(testDirectory(), 'child.log'));
    await until('a start or an exit', () => exits.length + received.length > 0);
    expect([received, exits[0]]).toEqual([[], expect.stringContaining('restart Understudy')]);
  });

  test('reports that its program is gone', async () => {
    const { obstacles } = startChild(join(testDirectory(), 'child.log'), 'removed-program');
    expect(await until('an obstacle', () => obstacles[0], 10_000)).toContain('removed-program.ts is gone');
  });

  test('exits on request, is not restarted, and can be stopped twice', async () => {
    const history = startChild(join(testDirectory(), 'child.log'));
    await waitForStarts(history, 1);
    history.links[0]!.send({ kind: 'end' });
    await Promise.all([history.child.stop(20_000), history.child.stop(20_000)]);
    await history.child.stop(20_000);
    expect(history.exits).toEqual([]);
    expect(history.child.pid).toBeNull();
    expect(isProcessAlive(history.pids[0]!)).toBe(false);
  });

  test('is killed if it does not exit within the timeout', async () => {
    const history = startChild(join(testDirectory(), 'child.log'));
    await waitForStarts(history, 1);
    await history.child.stop(10);
    expect(isProcessAlive(history.pids[0]!)).toBe(false);
    expect(history.exits).toEqual([]);
  });

  test('is not restarted if it is stopped during the backoff', async () => {
    const history = startChild(join(testDirectory(), 'child.log'));
    await waitForStarts(history, 1);
    history.links[0]!.send({ kind: 'crash' });
    await until('the exit', () => history.exits.length === 1);
    await history.child.stop(0);
    await new Promise(resolve => setTimeout(resolve, 250));
    expect(history.pids).toHaveLength(1);
  });

  test('is retried if it cannot be spawned', async () => {
    const real = process.execPath;
    process.execPath = '/nonexistent/node';
    onTestFinished(() => {
      process.execPath = real;
    });
    const history = startChild(join(testDirectory(), 'child.log'));
    await until('two failures', () => history.exits.length >= 2);
    expect(history.exits[0]).toContain('ENOENT');
    expect(history.pids).toEqual([]);
    process.execPath = real;
    await waitForStarts(history, 1);
    await history.child.stop(0);
  });

  test('can be stopped while it cannot be spawned', async () => {
    const real = process.execPath;
    process.execPath = '/nonexistent/node';
    onTestFinished(() => {
      process.execPath = real;
    });
    const history = startChild(join(testDirectory(), 'child.log'));
    await history.child.stop(60_000);
    expect(history.child.pid).toBeNull();
  });
});

describe('the log of a supervised process', () => {
  test('contains its output, and is readable only by the owner', async () => {
    const log = join(testDirectory(), 'child.log');
    const history = startChild(log);
    await waitForStarts(history, 1);
    history.links[0]!.send({ kind: 'talk', bytes: 1000 });
    await until("the child's output", () => existsSync(log) && statSync(log).size === 1000);
    expect(statSync(log).mode & 0o777).toBe(0o600);
  });

  test('blocks neither process if it cannot be written', async () => {
    const history = startChild(join(testDirectory(), 'missing', 'child.log'));
    await waitForStarts(history, 1);
    // More than a pipe's buffer, so the child would block if its output were not consumed.
    history.links[0]!.send({ kind: 'talk', bytes: 1_000_000 });
    await until('the child to continue', () => history.received.includes('talked'));
    expect(history.exits).toEqual([]);
  });

  test('is rotated when it is large', async () => {
    const log = join(testDirectory(), 'child.log');
    writeFileSync(log, 'y'.repeat(9 * 1024 * 1024));
    const history = startChild(log);
    await waitForStarts(history, 1);
    history.links[0]!.send({ kind: 'talk', bytes: 10 });
    await until('a new log', () => statSync(log, { throwIfNoEntry: false })?.size === 10);
    expect(readFileSync(log, 'utf8')).toBe('x'.repeat(10));
    expect(statSync(`${log}.1`).size).toBe(9 * 1024 * 1024);
  });
});
