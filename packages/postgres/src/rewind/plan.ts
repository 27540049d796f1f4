// Computes which files and blocks a rewind must remove, truncate and fetch to make the target (the diverged server)
// match the source (the primary). All functions here are pure.

import type { Lsn, TimelineHistory } from '@understudy/core/cluster';
import { type RelationKey, walSegmentName, walSegmentStart } from '@understudy/core/wal';
import type { RelationChanges } from './changes.ts';

/** The contents of a data directory by relative path: a file's size in bytes, or null for a directory. */
export type FileListing = ReadonlyMap<string, number | null>;

/** A byte range of a file. */
export interface FileRange {
  readonly path: string;
  readonly offset: number;
  readonly length: number;
}

/** The steps that make the target's files match the source's, in the order of these fields. */
export interface RewindPlan {
  readonly remove: readonly string[];
  /** Directories to create, parents first. */
  readonly createDirectories: readonly string[];
  /** Files to create if they are missing, and to truncate to this many bytes. */
  readonly truncateTo: ReadonlyMap<string, number>;
  readonly fetch: readonly FileRange[];
}

/** The server's block size (BLCKSZ) and relation segment size (RELSEG_SIZE), both in bytes. */
export interface BlockAndSegmentSizes {
  readonly blockBytes: number;
  readonly relationSegmentBytes: number;
}

/**
 * The folders of a data directory that are synchronized with the source, in addition to tablespaces. Configuration
 * files and logs are not synchronized.
 */
export const REWIND_DATA_FOLDERS: readonly string[] = [
  'base',
  'global',
  'pg_commit_ts',
  'pg_logical',
  'pg_multixact',
  'pg_twophase',
  'pg_xact',
];

/**
 * Folders that hold a server's transient state. A base backup leaves them empty (excludeDirContents in basebackup.c),
 * and so does a rewind.
 */
export const REWIND_EMPTIED_FOLDERS: readonly string[] = [
  'pg_dynshmem',
  'pg_notify',
  'pg_replslot',
  'pg_serial',
  'pg_snapshots',
  'pg_stat',
  'pg_stat_tmp',
  'pg_subtrans',
  'pg_wal/summaries',
];

/** Matches temporary files, temporary relations and caches. */
const TRANSIENT_FILE = /(?:^|\/)(?:pgsql_tmp|pg_internal\.init|t\d+_\d+[^/]*$)/;
/** Splits a relation file's path into its parts (relpath.c). `stem` is the path without fork and segment. */
const RELATION_FILE =
  /^(?<stem>(?:global|(?:base|pg_tblspc\/(?<tablespace>\d+)\/[^/]+)\/(?<database>\d+))\/(?<number>\d+))(?:_(?<fork>fsm|vm|init))?(?:\.(?<segment>\d+))?$/;
const [DEFAULT_TABLESPACE, GLOBAL_TABLESPACE] = [1663, 1664];

interface RelationFile {
  readonly relation: RelationKey;
  readonly database: number;
  readonly stem: string;
  readonly fork: string;
  readonly segment: number;
}

function parseRelationFile(path: string): RelationFile | null {
  const groups = RELATION_FILE.exec(path)?.groups;
  if (!groups) return null;
  const database = Number(groups['database'] ?? 0);
  const tablespace = groups['tablespace'] ?? (database === 0 ? GLOBAL_TABLESPACE : DEFAULT_TABLESPACE);
  const relation = `${tablespace}/${database}/${groups['number']}`;
  return {
    relation,
    database,
    stem: groups['stem']!,
    fork: groups['fork'] ?? 'main',
    segment: Number(groups['segment'] ?? 0),
  };
}

/**
 * Plans a rewind. For the main forks of tables and indexes, the plan fetches the blocks that were changed on the target
 * and the blocks that only the source has. All other files are fetched completely. Blocks that only the source changed
 * are updated later, when the target replays the source's WAL.
 */
export function planRewind(
  target: FileListing,
  source: FileListing,
  changes: RelationChanges,
  { blockBytes, relationSegmentBytes }: BlockAndSegmentSizes,
): RewindPlan {
  const sourceEntries = new Map(
    [...source].filter(([path]) => !TRANSIENT_FILE.test(path) && !isUnlogged(path, source)),
  );
  const truncateTo = new Map<string, number>();
  const fetch: FileRange[] = [];
  for (const [path, size] of sourceEntries) {
    if (size === null) continue;
    const file = parseRelationFile(path);
    const targetSize = target.get(path) ?? null;
    // Fetch the whole file unless all changes to it were WAL-logged on the target. Changes to a table that is unlogged
    // on the target were not, and the source may have reused that table's file number for a different table
    // (findings/rewind-keeps-unlogged-rows.sh).
    if (
      file?.fork !== 'main' ||
      targetSize === null ||
      changes.databases.has(file.database) ||
      isUnlogged(path, target)
    ) {
      truncateTo.set(path, 0);
      // For a non-relation file, request one block more than the listed size, because the source may replace the file
      // with a longer one before the file is read.
      fetch.push({ path, offset: 0, length: file === null ? size + blockBytes : size });
      continue;
    }
    const offsetOf = (block: number): number => block * blockBytes - file.segment * relationSegmentBytes;
    const reusableBytes = Math.max(
      0,
      Math.min(size, targetSize, offsetOf(changes.firstInvalidBlock.get(file.relation) ?? Number.POSITIVE_INFINITY)),
    );
    if (reusableBytes < targetSize) truncateTo.set(path, reusableBytes);
    const blocks = changes.blocks.get(file.relation);
    for (let offset = 0; blocks !== undefined && offset < reusableBytes; offset += blockBytes)
      if (blocks.has((file.segment * relationSegmentBytes + offset) / blockBytes))
        appendOrMergeRange(fetch, { path, offset, length: blockBytes });
    if (reusableBytes < size) appendOrMergeRange(fetch, { path, offset: reusableBytes, length: size - reusableBytes });
  }
  return {
    remove: [...target.keys()].filter(path => !sourceEntries.has(path)),
    createDirectories: [...sourceEntries.keys()]
      .filter(path => sourceEntries.get(path) === null && !target.has(path))
      .sort(),
    truncateTo,
    fetch,
  };
}

/**
 * True if `path` is a fork of an unlogged relation other than the init fork. A standby has only the init fork of such a
 * relation.
 */
function isUnlogged(path: string, listing: FileListing): boolean {
  const file = parseRelationFile(path);
  return file !== null && file.fork !== 'init' && listing.has(`${file.stem}_init`);
}

function appendOrMergeRange(ranges: FileRange[], range: FileRange): void {
  const last = ranges.at(-1);
  if (last?.path === range.path && last.offset + last.length === range.offset)
    ranges[ranges.length - 1] = { ...last, length: last.length + range.length };
  else ranges.push(range);
}

/** A server's timelines and WAL segment size. */
interface WalLayout {
  readonly timeline: number;
  readonly history: TimelineHistory;
  readonly walSegmentBytes: number;
}

/**
 * Returns the name of the WAL file from which recovery reads `lsn`. For the segment in which a timeline ends, this is
 * the next timeline's file, because a new timeline starts with a copy of that segment.
 */
function walFileNameForLsn({ timeline, history, walSegmentBytes }: WalLayout, lsn: Lsn): string {
  const ancestor = history.find(({ endLsn }) => lsn < walSegmentStart(endLsn, walSegmentBytes));
  return walSegmentName(ancestor?.timeline ?? timeline, lsn, walSegmentBytes);
}

/**
 * Returns one byte range per WAL file, covering the WAL from the start of the segment that contains `fromLsn` up to
 * `toLsn`.
 */
export function walFileRanges(layout: WalLayout, fromLsn: Lsn, toLsn: Lsn): readonly FileRange[] {
  const { walSegmentBytes } = layout;
  const ranges: FileRange[] = [];
  for (let lsn = walSegmentStart(fromLsn, walSegmentBytes); lsn < toLsn; lsn += BigInt(walSegmentBytes))
    ranges.push({
      path: `pg_wal/${walFileNameForLsn(layout, lsn)}`,
      offset: 0,
      length: Math.min(walSegmentBytes, Number(toLsn - lsn)),
    });
  return ranges;
}

/** Groups ranges into batches of at most `maxBytes`, splitting longer ranges. */
export function* batchFileRanges(ranges: readonly FileRange[], maxBytes: number): Generator<readonly FileRange[]> {
  let batch: FileRange[] = [];
  let bytes = 0;
  for (const { path, offset, length } of ranges) {
    for (let batchedBytes = 0; batchedBytes < length; batchedBytes += maxBytes) {
      const piece = { path, offset: offset + batchedBytes, length: Math.min(maxBytes, length - batchedBytes) };
      if (bytes + piece.length > maxBytes) {
        yield batch;
        [batch, bytes] = [[], 0];
      }
      batch.push(piece);
      bytes += piece.length;
    }
  }
  if (batch.length > 0) yield batch;
}
