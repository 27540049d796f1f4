import { appendFileSync, mkdirSync, readFileSync, rmSync, statSync, truncateSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import type { ClusterEvent, UnsavedEvent } from '@understudy/core/cluster';
import { describe, expect, test } from 'vitest';
import { testDirectory, threeMembers } from '../../../store/test/fixture.ts';
import { flushLogs } from '../../src/log/background-writer.ts';
import { EventLog } from '../../src/status/event-log.ts';

const draft = (message: string, change: Partial<UnsavedEvent> = {}): UnsavedEvent => ({
  atMs: 1,
  kind: 'decision',
  member: null,
  term: null,
  message,
  inputs: {},
  ...change,
});

const path = (): string => join(testDirectory(), 'events.jsonl');
const all = (log: EventLog): readonly ClusterEvent[] => log.eventsAfter(0, Number.MAX_SAFE_INTEGER);
const messages = (log: EventLog): readonly string[] => all(log).map(({ message }) => message);
const LIMIT_BYTES = 8 * 1024 * 1024;

describe('events', () => {
  test('are numbered, published, and written to a file that only the owner can read', async () => {
    const file = path();
    const log = new EventLog(file);
    const received: ClusterEvent[] = [];
    const stop = log.subscribe(event => received.push(event));
    log.append(draft('one'));
    log.append(draft('two'));
    stop();
    log.append(draft('three'));
    await flushLogs();
    expect(received.map(({ id, message }) => [id, message])).toEqual([
      [1, 'one'],
      [2, 'two'],
    ]);
    expect(all(log).map(({ id }) => id)).toEqual([1, 2, 3]);
    expect(readFileSync(file, 'utf8').split('\n')).toHaveLength(4);
    expect(statSync(file).mode & 0o777).toBe(0o600);
  });

  test('are queried by ID, and the newest are returned', () => {
    const log = new EventLog(path());
    for (let i = 1; i <= 10; i++) log.append(draft(String(i)));
    expect(log.eventsAfter(8, 100).map(({ id }) => id)).toEqual([9, 10]);
    expect(log.eventsAfter(0, 3).map(({ id }) => id)).toEqual([8, 9, 10]);
    expect(log.eventsAfter(10, 3)).toEqual([]);
    expect(log.eventsAfter(0, 0)).toEqual([]);
  });

  test('are limited in memory', () => {
    const log = new EventLog(path());
    for (let i = 1; i <= 2100; i++) log.append(draft(String(i)));
    expect(all(log)).toHaveLength(2000);
    expect(all(log)[0]?.id).toBe(101);
  });

  test('reach the other listeners when one throws', () => {
    const log = new EventLog(path());
    const received: number[] = [];
    log.subscribe(() => {
      throw new Error('a listener of this test fails');
    });
    log.subscribe(({ id }) => received.push(id));
    expect(log.append(draft('one')).id).toBe(1);
    expect(received).toEqual([1]);
  });

  test("are derived from an operator's state change", () => {
    const log = new EventLog(path());
    log.appendStateChange(threeMembers(), { ...threeMembers(), paused: { atMs: 1 } }, 'Because.');
    expect(all(log)).toMatchObject([{ kind: 'paused', member: null, message: 'Because.' }]);
  });
});

describe('a reopened log', () => {
  test('continues its numbering', async () => {
    const file = path();
    const first = new EventLog(file);
    first.append(draft('one'));
    first.append(draft('two'));
    await flushLogs();
    const second = new EventLog(file);
    expect(all(second)).toEqual(all(first));
    expect(second.append(draft('three')).id).toBe(3);
  });

  test('skips a line that lacks a field, which would make every client refuse the whole list', () => {
    const file = path();
    const whole = { ...draft('whole'), id: 2, atMs: 0 };
    writeFileSync(file, `${JSON.stringify({ ...whole, id: 1, term: undefined })}\n${JSON.stringify(whole)}\n`);
    expect(messages(new EventLog(file))).toEqual(['whole']);
  });

  test('skips a truncated line and keeps later events', async () => {
    const file = path();
    const first = new EventLog(file);
    first.append(draft('one'));
    first.append(draft('two'));
    await flushLogs();
    truncateSync(file, statSync(file).size - 5);
    const second = new EventLog(file);
    expect(messages(second)).toEqual(['one']);
    second.append(draft('after'));
    second.append(draft('and after'));
    await flushLogs();
    expect(messages(new EventLog(file))).toEqual(['one', 'after', 'and after']);
  });

  test.each(['null', '7', '"text"', '[]', '{}', '{"id":"x","kind":"decision"}', 'hello', ''])(
    'skips a line that is %j',
    async line => {
      const file = path();
      new EventLog(file).append(draft('one'));
      await flushLogs();
      appendFileSync(file, `${line}\n`);
      const log = new EventLog(file);
      expect(messages(log)).toEqual(['one']);
      expect(log.append(draft('two')).id).toBe(2);
    },
  );

  test('works if the file cannot be read', () => {
    const file = path();
    mkdirSync(file);
    const log = new EventLog(file);
    expect(log.append(draft('one')).id).toBe(1);
    expect(messages(log)).toEqual(['one']);
  });
});

describe('the file', () => {
  test('is rotated when it is large, and the numbering continues', async () => {
    const file = path();
    const log = new EventLog(file);
    log.append(draft('x'.repeat(LIMIT_BYTES)));
    await flushLogs();
    log.append(draft('two'));
    await flushLogs();
    expect(statSync(`${file}.1`).size).toBeGreaterThan(LIMIT_BYTES);
    expect(statSync(file).size).toBeLessThan(1000);
    expect(all(new EventLog(file)).map(({ id }) => id)).toEqual([1, 2]);
    // A crash between the rotation and the next write leaves only the rotated file.
    rmSync(file);
    expect(new EventLog(file).append(draft('three')).id).toBe(2);
  });

  test('has at most one rotated copy', async () => {
    const file = path();
    const log = new EventLog(file);
    for (let i = 0; i < 4; i++) {
      log.append(draft('x'.repeat(LIMIT_BYTES)));
      await flushLogs();
    }
    expect(statSync(file).size + statSync(`${file}.1`).size).toBeLessThan(2 * LIMIT_BYTES + 10_000);
    expect(() => statSync(`${file}.2`)).toThrow('ENOENT');
  });

  test('causes no failure while it is unwritable, and is written again later', async () => {
    const file = join(testDirectory(), 'later', 'events.jsonl');
    const log = new EventLog(file);
    log.append(draft('lost'));
    await flushLogs();
    expect(messages(log)).toEqual(['lost']);
    mkdirSync(join(file, '..'));
    log.append(draft('kept'));
    await flushLogs();
    expect(messages(new EventLog(file))).toEqual(['kept']);
  });

  test('is repaired by the next event if it ends in a partial line', async () => {
    const file = path();
    writeFileSync(file, '{"id":5,"kind":"decision","mess');
    const log = new EventLog(file);
    log.append(draft('one'));
    await flushLogs();
    expect(messages(new EventLog(file))).toEqual(['one']);
  });
});
