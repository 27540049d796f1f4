import { randomBytes } from 'node:crypto';
import { cpSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { identityToRecipient } from 'age-encryption';
import { beforeEach, describe, expect, it } from 'vitest';
import { testDirectory } from '../../store/test/fixture.ts';
import { Archive } from '../src/archive.ts';
import { checkArchive } from '../src/check-archive.ts';
import { DirectoryStorage } from '../src/storage/directory.ts';
import { openArchiveStorage, probeArchiveStorage } from '../src/storage/open.ts';
import { listNames } from '../src/storage/storage.ts';
import { createKey, writeKeyFile } from './key-file.ts';

const OWNER = { schema: 1, id: 'a', cluster: 'main', systemId: '1', segmentBytes: 2 ** 24 } as const;
const RANGE = { timeline: 1, startLsn: 0n, endLsn: 6n };
const WAL = Buffer.from('secret');
const KEY_ERROR = { code: 'archive-key' };
const DAMAGED = { code: 'archive-damaged' };
const [oldKey, newKey] = [await createKey(), await createKey()];

let directory: string;
let root: string;
let keyFile: string;
let archive: Archive;

const open = async (key: string | null, path = root): Promise<Archive> =>
  await Archive.openOrCreate(await openArchiveStorage(path, key), OWNER, true);

async function readStoredObjects(): Promise<Record<string, string>> {
  const names = await listNames(new DirectoryStorage(root), '');
  return Object.fromEntries(names.map(name => [name, readFileSync(join(root, name), 'latin1')]));
}

beforeEach(async () => {
  directory = testDirectory();
  root = join(directory, 'archive');
  keyFile = writeKeyFile(directory, 'key', oldKey);
  archive = await open(keyFile);
});

it('stores only age files, also for a later system, and names no key in them', async () => {
  await archive.putWal(RANGE, WAL);
  await Archive.beginSystem(await openArchiveStorage(root, keyFile), { ...OWNER, systemId: '2' }, 5);
  const later = (await Archive.openIfExists(await openArchiveStorage(root, keyFile)))!;
  expect(await later.readWal(await later.putWal(RANGE, WAL))).toEqual(WAL);
  const contents = Object.values(await readStoredObjects());
  expect(contents).toEqual(Array(5).fill(expect.stringMatching(/^age-encryption.org\/v1\n/)));
  expect(contents.join()).not.toContain(await identityToRecipient(oldKey));
});

it.each([0, 65_536, 3_000_001])('returns an object of %i bytes as it was first written', async bytes => {
  const content = randomBytes(bytes);
  expect(await archive.storage.create('a', content)).toBe(true);
  expect(await archive.storage.create('a', WAL)).toBe(false);
  expect(content.equals((await archive.storage.read('a'))!)).toBe(true);
});

it('accepts the same WAL again, refuses other WAL, and repairs a damaged copy', async () => {
  const object = await archive.putWal(RANGE, WAL);
  await archive.putWal(RANGE, WAL);
  await expect(archive.putWal(RANGE, Buffer.from('others'))).rejects.toMatchObject(DAMAGED);
  writeFileSync(join(root, object.name), '');
  expect(await archive.readWal(await archive.putWal(RANGE, WAL))).toEqual(WAL);
});

describe('damage', () => {
  const expectDamage = async (stored: Buffer): Promise<void> => {
    writeFileSync(join(root, 'a'), stored);
    await expect(archive.storage.read('a')).rejects.toMatchObject(DAMAGED);
  };

  it('is found in any byte, and is not mistaken for a wrong key', async () => {
    await archive.storage.create('a', WAL);
    const stored = readFileSync(join(root, 'a'));
    for (const i of stored.keys()) await expectDamage(Buffer.from(stored).fill(stored[i]! ^ 1, i, i + 1));
  });

  it('is found in a truncated or extended object, also at the end of a chunk', async () => {
    await archive.storage.create('a', randomBytes(65_536 + 10));
    const stored = readFileSync(join(root, 'a'));
    for (const end of [0, 30, 150, -65_552 - 26, -26, -1]) await expectDamage(stored.subarray(0, end));
    await expectDamage(Buffer.concat([stored, WAL]));
  });

  it("is found in a plain object, in one of another name, and in another archive's with the same key", async () => {
    await expectDamage(WAL);
    await archive.storage.create('b', WAL);
    await expectDamage(readFileSync(join(root, 'b')));
    await (await open(keyFile, join(directory, 'other'))).storage.create('a', WAL);
    await expectDamage(readFileSync(join(directory, 'other/a')));
  });

  it('is found if only archive.json is plain', async () => {
    await archive.storage.create('a', WAL);
    writeFileSync(join(root, 'archive.json'), JSON.stringify(OWNER));
    await expect((await openArchiveStorage(root, keyFile)).read('a')).rejects.toThrow('is not encrypted');
    await expect((await openArchiveStorage(root, null)).read('a')).rejects.toThrow('a is encrypted');
    await expect(archive.putWal(RANGE, WAL)).rejects.toMatchObject(KEY_ERROR);
  });
});

describe('a key that does not fit', () => {
  it.each([
    ['is not set', () => null],
    ['public key ends in', () => writeKeyFile(directory, 'wrong', newKey)],
    ['ENOENT', () => join(directory, 'absent')],
    ['not a small regular file', () => directory],
    ['has no key', () => writeKeyFile(directory, 'empty')],
    ['line 4 is not a secret key', () => writeKeyFile(directory, 'cut', oldKey, newKey.slice(0, -1))],
  ])('changes nothing, and the error says "%s"', async (words, getKeyFile) => {
    const before = await readStoredObjects();
    for (const attempt of [() => open(getKeyFile()), () => probeArchiveStorage(root, getKeyFile())]) {
      const error = await attempt().catch((caught: unknown) => caught);
      expect(error).toMatchObject({ ...KEY_ERROR, message: expect.stringContaining(words) });
      expect(String(error)).not.toContain('AGE-SECRET-KEY');
    }
    expect(await readStoredObjects()).toEqual(before);
  });

  it('stops the writes to an open archive until the file is back', async () => {
    const before = await readStoredObjects();
    rmSync(keyFile);
    await expect(archive.putWal(RANGE, WAL)).rejects.toMatchObject(KEY_ERROR);
    writeKeyFile(directory, 'key', newKey);
    await expect(archive.putWal(RANGE, WAL)).rejects.toMatchObject(KEY_ERROR);
    expect(await readStoredObjects()).toEqual(before);
    writeKeyFile(directory, 'key', oldKey);
    await archive.putWal(RANGE, WAL);
  });

  it('stops a process without a key whose archive was replaced with an encrypted one', async () => {
    const plain = await open(null, join(directory, 'plain'));
    cpSync(root, join(directory, 'plain'), { recursive: true });
    await expect(plain.putWal(RANGE, WAL)).rejects.toMatchObject(KEY_ERROR);
  });
});

it('refuses a plain archive if there is a key, and says how to read it', async () => {
  const path = join(directory, 'plain');
  await open(null, path);
  const storage = await openArchiveStorage(path, keyFile);
  await expect(Archive.openIfExists(storage)).rejects.toMatchObject({
    ...KEY_ERROR,
    message: expect.stringMatching(/is not encrypted.*--from-plain/),
  });
  await expect(storage.replace('proof.json', WAL)).rejects.toMatchObject(KEY_ERROR);
});

it('changes the key: either opens new objects, records get the new key, and old WAL is not called damaged', async () => {
  const storage = await openArchiveStorage(root, keyFile);
  const oldWal = await archive.putWal(RANGE, WAL);
  await archive.recordRestore({ timeline: 2, atMs: 1 });
  await storage.addKeysToRecords!(new AbortController().signal);
  writeKeyFile(directory, 'key', oldKey, newKey);
  await storage.addKeysToRecords!(new AbortController().signal);
  const newWal = await archive.putWal({ ...RANGE, timeline: 2 }, WAL);
  const withOld = await open(writeKeyFile(directory, 'old', oldKey));
  const withNew = await open(writeKeyFile(directory, 'new', newKey));
  for (const reader of [withOld, withNew]) {
    expect(await reader.readWal(newWal)).toEqual(WAL);
    expect((await reader.readListing()).inPlaceRestores).toHaveLength(1);
  }
  const { problems, damage } = await checkArchive(withNew);
  expect(problems.join()).toContain(`opens ${oldWal.name}`);
  expect(damage.walNames).toEqual([]);
  expect(await withOld.readWal(oldWal)).toEqual(WAL);
  // The archiver streams the current segment again after a restart, and must not be stuck on its earlier parts.
  expect(await withNew.readWal(await withNew.putWal(RANGE, WAL))).toEqual(WAL);
});
