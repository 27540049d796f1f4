import { appendFileSync, mkdirSync, mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { describe, expect, it, onTestFinished } from 'vitest';
import { IdleModeDetector } from '../../src/monitoring/idle-mode.ts';

function setUpIdleCluster(): {
  idle: IdleModeDetector;
  directory: string;
  ended: Promise<void>;
  updateAt: (ms: number, lsn: bigint | null) => boolean;
} {
  const directory = mkdtempSync(join(tmpdir(), 'understudy-rest-'));
  mkdirSync(join(directory, 'pg_wal'));
  appendFileSync(join(directory, 'log'), '');
  let nowMs = 0;
  let onEnd = (): void => undefined;
  const ended = new Promise<void>(resolve => (onEnd = resolve));
  const idle = new IdleModeDetector({ dataDirectory: directory, logFile: join(directory, 'log') }, () => nowMs, onEnd);
  onTestFinished(() => {
    idle.exit();
    rmSync(directory, { recursive: true });
  });
  const updateAt = (ms: number, lsn: bigint | null): boolean => {
    nowMs = ms;
    idle.update(lsn);
    return idle.isIdle;
  };
  updateAt(0, 1n);
  return { idle, directory, ended, updateAt };
}

describe('idle mode', () => {
  it('begins when the cluster has stayed at one LSN for a while, and ends when it moves', () => {
    const { updateAt } = setUpIdleCluster();
    expect([updateAt(2000, 2n), updateAt(2900, 2n), updateAt(3000, 2n), updateAt(6000, null)]).toEqual([
      false,
      false,
      true,
      false,
    ]);
  });

  it.each(['pg_wal/segment', 'log', 'pg_hba.conf'])('ends with a write to %s', async file => {
    const { idle, directory, ended, updateAt } = setUpIdleCluster();
    expect(updateAt(3000, 1n)).toBe(true);
    appendFileSync(join(directory, file), 'x');
    await ended;
    expect(idle.isIdle).toBe(false);
  });

  it('does not begin if the files cannot be watched', () => {
    const { directory, updateAt } = setUpIdleCluster();
    rmSync(join(directory, 'log'));
    expect(updateAt(3000, 1n)).toBe(false);
  });

  it('slows the maintenance clock, which catches up afterwards', () => {
    const { idle, updateAt } = setUpIdleCluster();
    updateAt(3000, 1n);
    updateAt(13_000, 1n);
    expect(idle.maintenanceClockMs()).toBe(4000);
    idle.exit();
    expect(idle.maintenanceClockMs()).toBe(13_000);
  });
});
