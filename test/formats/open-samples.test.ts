// Opens everything that an earlier release has stored, without a server. See docs/internals/formats.md.

import { describe, expect, test } from 'vitest';
import { checkArchive } from '../../packages/archive/src/index.ts';
import { openSampleArchive } from './samples.ts';

describe('an archive', () => {
  test.each([
    ['plain', ['full', 'incremental'], 1],
    ['encrypted', ['full'], 2],
  ] as const)('that is %s is intact, and leads to its newest state', async (name, kinds, timeline) => {
    const { archive } = await openSampleArchive(name);
    const backups = await archive.listBackups();
    expect(backups.map(({ basedOn }) => (basedOn ? 'incremental' : 'full'))).toEqual(kinds);
    expect((await checkArchive(archive)).problems).toEqual([]);
    const result = await archive.planRecovery({ kind: 'newest' });
    expect(result.ok && result.plan.segments.at(-1)?.parts.at(-1)?.timeline).toBe(timeline);
    for (const { id, endedAtMs } of backups)
      expect((await archive.planRecovery({ kind: 'backup', id, atMs: endedAtMs })).ok).toBe(true);
  });
});
