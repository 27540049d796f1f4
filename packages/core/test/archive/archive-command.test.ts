import { expect, test } from 'vitest';
import { describeStuckArchiver, type TrackedArchiverBacklog, trackArchiverBacklog } from '../../src/archive/index.ts';

test.each<[string, (second: number) => readonly [file: number, failure: number | null], number | null]>([
  ['fails on a busy server', second => [0, second], 30],
  ['fails on an idle server', second => [0, Math.floor(second / 65)], 65],
  ['hangs', () => [0, null], 45],
  ['fails, and then hangs', () => [0, 0], 105],
  ['fails briefly, and works a minute later', second => (second < 70 ? [0, 0] : [second, null]), null],
  ['is slow and fails at times, but makes progress', second => [Math.floor(second / 25), second], null],
])('an archive_command that %s', (_, sampleAt, alarmSecond) => {
  let tracked: TrackedArchiverBacklog | null = null;
  for (let second = 0; second < 300; second += 5) {
    const [file, failure] = sampleAt(second);
    const backlog = {
      files: 3,
      oldestFile: String(file),
      lastArchived: null,
      lastFailure: failure?.toString() ?? null,
    };
    tracked = trackArchiverBacklog(tracked, backlog, second * 1000);
    expect(describeStuckArchiver(tracked, second * 1000) !== null).toBe(second >= (alarmSecond ?? Infinity));
  }
});
