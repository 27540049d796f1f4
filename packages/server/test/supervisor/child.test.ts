import { existsSync, readFileSync, statSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { describe, expect, onTestFinished, test } from 'vitest';
import type { Link } from '../../src/store/link.ts';
import { Child } from '../../src/supervisor/child.ts';
import { isAlive } from '../../src/supervisor/lock.ts';
import { testDirectory, until } from '../store/fixture.ts';

interface Lives {
  readonly child: Child;
  readonly links: Link[];
  readonly pids: number[];
  readonly exits: string[];
  readonly heard: unknown[];
}

function startChild(logFile: string): Lives {
  const lives = { links: [] as Link[], pids: [] as number[], exits: [] as string[], heard: [] as unknown[] };
  const child = new Child({
    name: 'test',
    entry: '../test/supervisor/child-program',
    logFile,
    onStart: (link, pid) => {
      lives.links.push(link);
      lives.pids.push(pid);
      link.onMessage(message => lives.heard.push(message));
    },
    onExit: cause => lives.exits.push(cause),
  });
  onTestFinished(() => child.stop(0));
  return { child, ...lives };
}

const upTimes = ({ heard }: Lives, times: number): Promise<void> =>
  until(() => heard.filter(m => m === 'up').length >= times, 'a child', 20_000);

describe('a supervised process', () => {
  test('is restarted when it dies, and the cause is reported', async () => {
    const lives = startChild(join(testDirectory(), 'child.log'));
    await upTimes(lives, 1);
    expect(lives.child.pid).toBe(lives.pids[0]);
    lives.links[0]!.send({ kind: 'crash' });
    await upTimes(lives, 2);
    process.kill(lives.pids[1]!, 'SIGKILL');
    await upTimes(lives, 3);
    expect(lives.exits).toEqual(['exit code 3', 'killed by SIGKILL']);
    expect(new Set(lives.pids).size).toBe(3);
  });

  test('exits on request, is not restarted, and can be stopped twice', async () => {
    const lives = startChild(join(testDirectory(), 'child.log'));
    await upTimes(lives, 1);
    lives.links[0]!.send({ kind: 'end' });
    await Promise.all([lives.child.stop(20_000), lives.child.stop(20_000)]);
    await lives.child.stop(20_000);
    expect(lives.exits).toEqual([]);
    expect(lives.child.pid).toBeNull();
    expect(isAlive(lives.pids[0]!)).toBe(false);
  });

  test('is killed if it does not exit within the timeout', async () => {
    const lives = startChild(join(testDirectory(), 'child.log'));
    await upTimes(lives, 1);
    await lives.child.stop(10);
    expect(isAlive(lives.pids[0]!)).toBe(false);
    expect(lives.exits).toEqual([]);
  });

  test('is not restarted if it is stopped during the backoff', async () => {
    const lives = startChild(join(testDirectory(), 'child.log'));
    await upTimes(lives, 1);
    lives.links[0]!.send({ kind: 'crash' });
    await until(() => lives.exits.length === 1, 'the exit');
    await lives.child.stop(0);
    await new Promise(resolve => setTimeout(resolve, 250));
    expect(lives.pids).toHaveLength(1);
  });

  test('is retried if it cannot be spawned', async () => {
    const real = process.execPath;
    process.execPath = '/nonexistent/node';
    onTestFinished(() => {
      process.execPath = real;
    });
    const lives = startChild(join(testDirectory(), 'child.log'));
    await until(() => lives.exits.length >= 2, 'two failures');
    expect(lives.exits[0]).toContain('ENOENT');
    expect(lives.pids).toEqual([]);
    process.execPath = real;
    await upTimes(lives, 1);
    await lives.child.stop(0);
  });

  test('can be stopped while it cannot be spawned', async () => {
    const real = process.execPath;
    process.execPath = '/nonexistent/node';
    onTestFinished(() => {
      process.execPath = real;
    });
    const lives = startChild(join(testDirectory(), 'child.log'));
    await lives.child.stop(60_000);
    expect(lives.child.pid).toBeNull();
  });
});

describe('the log of a supervised process', () => {
  test('contains its output, and is readable only by the owner', async () => {
    const log = join(testDirectory(), 'child.log');
    const lives = startChild(log);
    await upTimes(lives, 1);
    lives.links[0]!.send({ kind: 'talk', bytes: 1000 });
    await until(() => existsSync(log) && statSync(log).size === 1000, 'its words');
    expect(statSync(log).mode & 0o777).toBe(0o600);
  });

  test('blocks neither process if it cannot be written', async () => {
    const lives = startChild(join(testDirectory(), 'missing', 'child.log'));
    await upTimes(lives, 1);
    // More than a pipe's buffer, so the child would block if its output were not consumed.
    lives.links[0]!.send({ kind: 'talk', bytes: 1_000_000 });
    await until(() => lives.heard.includes('talked'), 'the child to go on');
    expect(lives.exits).toEqual([]);
  });

  test('is rotated when it is large', async () => {
    const log = join(testDirectory(), 'child.log');
    writeFileSync(log, 'y'.repeat(9 * 1024 * 1024));
    const lives = startChild(log);
    await upTimes(lives, 1);
    lives.links[0]!.send({ kind: 'talk', bytes: 10 });
    await until(() => existsSync(log) && readFileSync(log, 'utf8') === 'x'.repeat(10), 'a new log');
    expect(statSync(`${log}.1`).size).toBe(9 * 1024 * 1024);
  });
});
