import { randomBytes } from 'node:crypto';
import { existsSync, mkdtempSync, renameSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { afterAll, beforeAll, describe, expect, it, onTestFinished } from 'vitest';
import { Archive } from '../src/archive.ts';
import { openArchiveStorage } from '../src/storage/open.ts';
import { WalArchiveWriter } from '../src/wal-writer.ts';

const SEGMENT = 1024 * 1024;
const OWNER = { schema: 1, id: 'a', cluster: 'main', systemId: '1', segmentBytes: SEGMENT } as const;

describe('an archive that is written to while it is read', () => {
  let directory: string;
  let archive: Archive;

  beforeAll(async () => {
    directory = mkdtempSync(join(tmpdir(), 'understudy-archive-'));
    archive = await Archive.openOrCreate(await openArchiveStorage(directory, null), OWNER, true);
  });
  afterAll(() => rmSync(directory, { recursive: true, force: true }));

  it('finds a segment after its listed parts were merged, and returns only the WAL that was listed', async () => {
    const content = randomBytes(SEGMENT);
    const writer = new WalArchiveWriter(archive, { timeline: 1, lsn: 0n, parts: [] });
    const write = async (from: number, to: number): Promise<void> => {
      writer.write(BigInt(from), content.subarray(from, to));
      writer.flush();
      await writer.waitForUploads();
    };
    await write(0, 1000);
    await write(1000, 1500);
    const parts = (await archive.listWal(1)).toSorted((a, b) => Number(a.startLsn - b.startLsn));
    const sorted = { name: 'x', startLsn: 0n, parts, lastPart: parts.at(-1)! };
    expect(sorted.parts).toHaveLength(2);
    await write(1500, 4000);
    expect(await archive.listWal(1)).toHaveLength(1);
    const listed = Buffer.concat([content.subarray(0, 1500)], SEGMENT);
    expect((await archive.readSegment(sorted)).equals(listed)).toBe(true);
    await write(4000, SEGMENT);
    expect((await archive.readSegment(sorted)).equals(listed)).toBe(true);
    expect(writer.archivedLsn).toBe(BigInt(SEGMENT));
  });

  it('fails instead of returning less WAL than was listed', async () => {
    const gone = {
      name: 'wal/00000002/000000020000000000000000.gz',
      timeline: 2,
      startLsn: 0n,
      endLsn: BigInt(SEGMENT),
    };
    const segment = { name: 'x', startLsn: 0n, parts: [gone], lastPart: gone };
    await expect(archive.readSegment(segment)).rejects.toMatchObject({ code: 'archive-missing' });
  });
});

it.each<[string, (archive: Archive) => Promise<unknown>]>([
  ['a write of WAL', archive => archive.putWal({ timeline: 1, startLsn: 0n, endLsn: 1n }, Buffer.alloc(1))],
  ['a write of a record', archive => archive.recordTestRestore({ atMs: 1 })],
  ['a listing', archive => archive.listBackups()],
  ['a read of a record', archive => archive.readTestRestoreRecord()],
])('%s fails while the whole archive is away, and leaves nothing in its place', async (_, use) => {
  const parent = mkdtempSync(join(tmpdir(), 'understudy-archive-'));
  onTestFinished(() => rmSync(parent, { recursive: true, force: true }));
  const [path, elsewhere] = [join(parent, 'archive'), join(parent, 'elsewhere')];
  const archive = await Archive.openOrCreate(await openArchiveStorage(path, null), OWNER, true);
  renameSync(path, elsewhere);
  await expect(use(archive)).rejects.toMatchObject({ code: 'archive-unreachable' });
  expect(existsSync(path)).toBe(false);
  renameSync(elsewhere, path);
  await use(archive);
});
