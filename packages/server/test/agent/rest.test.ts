import { appendFileSync, mkdirSync, mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { describe, expect, it, onTestFinished } from 'vitest';
import { Rest } from '../../src/agent/rest.ts';

function calmSinceZero(): { rest: Rest; directory: string; ended: Promise<void>; noteAt: (ms: number, lsn: bigint | null) => boolean } {
  const directory = mkdtempSync(join(tmpdir(), 'understudy-rest-'));
  mkdirSync(join(directory, 'pg_wal'));
  appendFileSync(join(directory, 'log'), '');
  let nowMs = 0;
  let onEnd = (): void => undefined;
  const ended = new Promise<void>(resolve => (onEnd = resolve));
  const rest = new Rest({ dataDirectory: directory, logFile: join(directory, 'log') }, () => nowMs, onEnd);
  onTestFinished(() => {
    rest.end();
    rmSync(directory, { recursive: true });
  });
  const noteAt = (ms: number, lsn: bigint | null): boolean => {
    nowMs = ms;
    rest.note(lsn);
    return rest.isResting;
  };
  noteAt(0, 1n);
  return { rest, directory, ended, noteAt };
}

describe('idle mode', () => {
  it('begins when the cluster has stayed at one LSN for a while, and ends when it moves', () => {
    const { noteAt } = calmSinceZero();
    expect([noteAt(2000, 2n), noteAt(4000, 2n), noteAt(5000, 2n), noteAt(6000, null)]).toEqual([false, false, true, false]);
  });

  it.each(['pg_wal/segment', 'log', 'pg_hba.conf'])('ends with a write to %s', async file => {
    const { rest, directory, ended, noteAt } = calmSinceZero();
    expect(noteAt(3000, 1n)).toBe(true);
    appendFileSync(join(directory, file), 'x');
    await ended;
    expect(rest.isResting).toBe(false);
  });

  it('does not begin if the files cannot be watched', () => {
    const { directory, noteAt } = calmSinceZero();
    rmSync(join(directory, 'log'));
    expect(noteAt(3000, 1n)).toBe(false);
  });

  it('slows the maintenance clock, which catches up afterwards', () => {
    const { rest, noteAt } = calmSinceZero();
    noteAt(3000, 1n);
    noteAt(13_000, 1n);
    expect(rest.choreTimeMs()).toBe(4000);
    rest.end();
    expect(rest.choreTimeMs()).toBe(13_000);
  });
});
