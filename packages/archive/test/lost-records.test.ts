// One small record that is missing or damaged must not hide the archive's backups.

import { mkdirSync, readdirSync, renameSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { describe, expect, test, vi } from 'vitest';
import { copySample } from '../../../test/formats/samples.ts';
import { Archive } from '../src/archive.ts';
import { openArchiveStorage } from '../src/storage/open.ts';
import { ArchiveError, MAX_REFUSALS_IN_A_ROW, removeDespiteRefusals } from '../src/storage/storage.ts';

describe.each(['plain', 'encrypted'] as const)('an archive that is %s', name => {
  function copy() {
    const directory = copySample(name);
    const root = join(directory, 'archive');
    const openStorage = () => openArchiveStorage(root, name === 'plain' ? null : join(directory, 'key.txt'));
    return { root, openStorage, open: async () => (await Archive.openIfExists(await openStorage()))! };
  }

  test.each([rmSync, (path: string) => writeFileSync(path, '')])(
    'opens without its archive.json, which its cluster writes again',
    async lose => {
      const { root, open, openStorage } = copy();
      const { owner } = await open();
      lose(join(root, 'archive.json'));
      expect(await (await open()).planRecovery({ kind: 'newest' })).toMatchObject({ ok: true });
      await expect(Archive.openOrCreate(await openStorage(), { ...owner, systemId: '7' }, true)).rejects.toMatchObject({
        code: 'archive-foreign',
      });
      await (await Archive.openOrCreate(await openStorage(), owner, false)).restoreOwnerRecord();
      expect((await open()).owner).toEqual(owner);
      expect(await (await open()).planRecovery({ kind: 'newest' })).toMatchObject({ ok: true });
    },
  );

  test("still restores a backup's own moment if its position is damaged", async () => {
    const { root, open } = copy();
    writeFileSync(join(root, 'position.json'), '');
    const archive = await open();
    const [backup] = await archive.listBackups();
    expect(await archive.planRecovery({ kind: 'backup', id: backup!.id, atMs: 0 })).toMatchObject({ ok: true });
  });
});

test.each([true, false])(
  'the data after a major upgrade is found without its period (first system: %s)',
  async hasFirst => {
    const root = join(copySample('plain'), 'archive');
    const storage = await openArchiveStorage(root, null);
    const { owner } = (await Archive.openIfExists(storage))!;
    const names = readdirSync(root);
    mkdirSync(join(root, 'systems', owner.systemId), { recursive: true });
    for (const name of names) renameSync(join(root, name), join(root, 'systems', owner.systemId, name));
    if (hasFirst) writeFileSync(join(root, 'archive.json'), JSON.stringify({ ...owner, systemId: '7' }));
    expect((await Archive.openIfExists(storage))?.owner).toEqual(owner);
    expect((await Archive.openIfExists(storage, 0))?.owner.systemId).toBe(hasFirst ? '7' : undefined);
  },
);

test.each([
  [MAX_REFUSALS_IN_A_ROW - 1, 1],
  [MAX_REFUSALS_IN_A_ROW, 0],
])('after %i refused deletions in a row, %i more is tried', async (refusals, attempts) => {
  const refuse = () => Promise.reject(new ArchiveError('archive-denied', 'no'));
  const remove = vi.fn(async () => undefined);
  await expect(removeDespiteRefusals([...Array(refusals).fill(refuse), remove])).rejects.toThrow('no');
  expect(remove).toHaveBeenCalledTimes(attempts);
});
