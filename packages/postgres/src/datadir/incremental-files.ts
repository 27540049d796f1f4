// Reconstructs a full data directory from an incremental base backup (PostgreSQL 17 and later) and the full backup that
// it is based on.

import { join } from 'node:path';
import { PostgresError } from '@understudy/core/cluster';
import { type FileHandle, open, readFile, rename, rm, stat, writeFile } from '@understudy/os/fs';

/**
 * The block size and the blocks per relation segment. Incremental backups are only taken from servers built with these
 * default values.
 */
export const BLOCK_BYTES = 8192;
export const BLOCKS_PER_SEGMENT = 131_072;

/** The first four bytes of an incremental file, as defined in basebackup_incremental.h. */
const INCREMENTAL_MAGIC = 0xd3ae1f0d;
const FIXED_HEADER_BYTES = 12;
/** Up to this many adjacent blocks are copied in one operation. */
const MAX_RUN_BLOCKS = 128;
/** Matches the `INCREMENTAL.` prefix in the name of a relation file that is in a database directory or in `global`. */
const INCREMENTAL_PREFIX = /(?<=^(?:global|base\/\d+|pg_tblspc\/\d+\/[^/]+\/\d+)\/)INCREMENTAL\./;

/** The header of a file that contains only changed blocks (sendFile in basebackup.c). */
interface IncrementalHeader {
  /** The number of leading blocks that are still valid in the full backup's version of the file. */
  readonly truncationBlockLength: number;
  /** The block numbers of the changed blocks that are stored after the header, in ascending order. */
  readonly blockNumbers: readonly number[];
  readonly dataOffset: number;
}

/**
 * Turns the unpacked incremental backup in `directory` into a full backup, in place, as pg_combinebackup does. `paths`
 * lists the files in `directory`. `fullBackupDirectory` holds the unpacked full backup on which the incremental backup
 * is based. Files are moved out of `fullBackupDirectory`, not copied. Throws `clone-unverified`.
 *
 * The visibility map of a changed table is deleted. In several minor versions of PostgreSQL 17 and 18, incremental
 * backups miss changes to the map, and index-only scans would then return deleted rows. VACUUM rebuilds the map.
 */
export async function combineBackups(
  directory: string,
  paths: Iterable<string>,
  fullBackupDirectory: string,
  signal?: AbortSignal,
): Promise<void> {
  const changedRelations = new Set<string>();
  const visibilityMaps: string[] = [];
  for (const name of paths) {
    signal?.throwIfAborted();
    const path = name.replace(INCREMENTAL_PREFIX, '');
    if (path !== name) await rename(join(fullBackupDirectory, path), join(directory, path));
    if (path === name || (await applyIncrementalFile(join(directory, name), join(directory, path))))
      changedRelations.add(path.replace(/\.\d+$/, ''));
    if (path !== name && path.endsWith('_vm')) visibilityMaps.push(path);
  }
  for (const map of visibilityMaps)
    if (changedRelations.has(map) || changedRelations.has(map.slice(0, -'_vm'.length))) await rm(join(directory, map));
  const label = join(directory, 'backup_label');
  await writeFile(label, (await readFile(label, 'utf8')).replaceAll(/^INCREMENTAL FROM .*\n/gm, ''));
}

/**
 * Applies the incremental file `from` to the full file `to`, then deletes `from`. Returns false if `from` contained no
 * changes.
 */
async function applyIncrementalFile(from: string, to: string): Promise<boolean> {
  const incrementalFile = await open(from);
  try {
    const header = await readIncrementalHeader(incrementalFile, from);
    if (header.blockNumbers.length === 0 && (await stat(to)).size === header.truncationBlockLength * BLOCK_BYTES)
      return false;
    const fullFile = await open(to, 'r+');
    await copyBlocks(incrementalFile, header, fullFile).finally(() => fullFile.close());
    return true;
  } finally {
    await incrementalFile.close();
    await rm(from);
  }
}

async function copyBlocks(
  incrementalFile: FileHandle,
  { truncationBlockLength, blockNumbers, dataOffset }: IncrementalHeader,
  fullFile: FileHandle,
): Promise<void> {
  await fullFile.truncate(truncationBlockLength * BLOCK_BYTES);
  for (let first = 0, end = 1; first < blockNumbers.length; first = end++) {
    while (end - first < MAX_RUN_BLOCKS && blockNumbers[end] === blockNumbers[end - 1]! + 1) end += 1;
    const run = await readAt(incrementalFile, dataOffset + first * BLOCK_BYTES, (end - first) * BLOCK_BYTES);
    const position = blockNumbers[first]! * BLOCK_BYTES;
    for (let writtenBytes = 0; writtenBytes < run.length;)
      writtenBytes += (await fullFile.write(run, writtenBytes, run.length - writtenBytes, position + writtenBytes))
        .bytesWritten;
  }
}

async function readIncrementalHeader(file: FileHandle, path: string): Promise<IncrementalHeader> {
  const head = await readAt(file, 0, FIXED_HEADER_BYTES);
  const count = head.readUInt32LE(4);
  const dataOffset =
    count === 0 ? FIXED_HEADER_BYTES : Math.ceil((FIXED_HEADER_BYTES + 4 * count) / BLOCK_BYTES) * BLOCK_BYTES;
  if (head.readUInt32LE(0) !== INCREMENTAL_MAGIC || (await file.stat()).size !== dataOffset + count * BLOCK_BYTES)
    throw new PostgresError('clone-unverified', `${path} is not a file of an incremental backup`);
  const blockNumberBytes = await readAt(file, FIXED_HEADER_BYTES, 4 * count);
  const blockNumbers = Array.from({ length: count }, (_, i) => blockNumberBytes.readUInt32LE(4 * i));
  // For a truncated table, some PostgreSQL releases store the length of the whole table in the header of each segment's
  // incremental file. The length is therefore capped at one segment.
  return { truncationBlockLength: Math.min(head.readUInt32LE(8), BLOCKS_PER_SEGMENT), blockNumbers, dataOffset };
}

async function readAt(file: FileHandle, position: number, bytes: number): Promise<Buffer> {
  const { buffer, bytesRead } = await file.read(Buffer.allocUnsafe(bytes), 0, bytes, position);
  if (bytesRead < bytes) throw new PostgresError('clone-unverified', 'a file of an incremental backup ends early');
  return buffer;
}
