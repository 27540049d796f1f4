// Lists and reads the files of a rewind's source (the current primary) over an SQL connection.

import { type Lsn, parseLsn, type TimelineHistory } from '@understudy/core/cluster';
import { isContainedPath } from '@understudy/os';
import pg from 'pg';
import { type Connection, getFirstRow } from '../client/connection.ts';
import { parseTimelineHistory } from '../formats/timeline-files.ts';
import { rewindImpossibleError } from './changes.ts';
import type { BlockAndSegmentSizes, FileListing, FileRange } from './plan.ts';

/** Runs a query on the source as a superuser, with a timeout. */
export type SourceQueryRunner = Connection['queryRows'];

/** The primary that a server is rewound to. */
export interface RewindSource extends BlockAndSegmentSizes {
  readonly systemId: string;
  readonly timeline: number;
  readonly history: TimelineHistory;
  readonly walSegmentBytes: number;
  readonly hasChecksums: boolean;
  /** The OIDs of the source's tablespaces, sorted. */
  readonly tablespaces: readonly string[];
  /**
   * The name of the subdirectory, `PG_<major>_<catalog version>`, that this cluster uses in each tablespace. Other
   * subdirectories there belong to other clusters.
   */
  readonly tablespaceVersionDirectory: string;
}

/**
 * Reads the source's identity, timelines and storage layout. Throws `rewind-impossible` if it is not a primary or runs
 * without full_page_writes.
 */
export async function inspectRewindSource(query: SourceQueryRunner): Promise<RewindSource> {
  const [controlData = {}] = await query(
    `SELECT *, pg_is_in_recovery() AS is_standby, current_setting('full_page_writes') AS images, current_setting('data_checksums') AS checksums,
      current_setting('server_version_num')::int / 10000 AS major FROM pg_control_init(), pg_control_system()`,
  );
  if (controlData['is_standby'] !== 'f') throw rewindImpossibleError('the source is not a primary');
  if (controlData['images'] !== 'on') throw rewindImpossibleError('the source runs without full_page_writes');
  const system = getFirstRow(await query<'systemid'>('IDENTIFY_SYSTEM'));
  const timeline = Number(system['timeline']);
  const [historyFile] = timeline === 1 ? [] : await query(`TIMELINE_HISTORY ${timeline}`);
  const blockBytes = Number(controlData['database_block_size']);
  return {
    systemId: system.systemid,
    timeline,
    history: parseTimelineHistory(historyFile?.['content'] ?? ''),
    blockBytes,
    relationSegmentBytes: blockBytes * Number(controlData['blocks_per_segment']),
    walSegmentBytes: Number(controlData['bytes_per_wal_segment']),
    hasChecksums: controlData['checksums'] === 'on',
    tablespaces: (await query<'oid'>(`SELECT pg_ls_dir('pg_tblspc') AS oid`)).map(({ oid }) => oid).sort(),
    tablespaceVersionDirectory: `PG_${Number(controlData['major'])}_${Number(controlData['catalog_version_no'])}`,
  };
}

/** Recursively lists these folders of the source's data directory, following links. Throws `rewind-impossible`. */
export async function listSourceFiles(query: SourceQueryRunner, folders: readonly string[]): Promise<FileListing> {
  const rows = await query<'path'>(`WITH RECURSIVE found (path, size, isdir) AS (
      SELECT unnest(ARRAY[${folders.map(pg.escapeLiteral).join()}]), 0::bigint, true
    UNION ALL
      SELECT parent.path || '/' || name, child.size, child.isdir
        FROM (SELECT path FROM found WHERE isdir OFFSET 0) parent, pg_ls_dir(parent.path, true, false) name, pg_stat_file(parent.path || '/' || name, true) child
    ) SELECT path, CASE WHEN NOT isdir THEN size END AS size FROM found WHERE isdir IS NOT NULL`);
  return new Map(
    rows.map(({ path, size }) => [requireRequestedPath(path, folders), size === null ? null : Number(size)]),
  );
}

/** Returns a path from the source if it is within one of the folders. Throws `rewind-impossible`. */
export function requireRequestedPath(path: string, folders: readonly string[]): string {
  if (isContainedPath(path) && folders.some(folder => `${path}/`.startsWith(`${folder}/`))) return path;
  throw rewindImpossibleError(`the source lists a file that was not asked for: ${JSON.stringify(path)}`);
}

/**
 * Returns the content of each range. An entry is shorter than requested if the file has shrunk, and null if the file
 * was removed.
 */
export async function readSourceFileRanges(
  query: SourceQueryRunner,
  ranges: readonly FileRange[],
): Promise<readonly (Buffer | null)[]> {
  const values = ranges.map(({ path, offset, length }, i) => `(${i}, ${pg.escapeLiteral(path)}, ${offset}, ${length})`);
  const rows = await query(`SELECT encode(pg_read_binary_file(path, at, length, true), 'hex') AS content
    FROM (VALUES ${values.join()}) AS wanted (i, path, at, length) ORDER BY i`);
  return rows.map(({ content }) => (typeof content === 'string' ? Buffer.from(content, 'hex') : null));
}

/**
 * Returns the source's flush and checkpoint positions. The source's data files contain no change beyond `flushLsn`.
 * That position may be in the middle of a WAL record.
 */
export async function readSourceWalPositions(
  query: SourceQueryRunner,
): Promise<{ readonly flushLsn: Lsn; readonly lastCheckpointLsn: Lsn }> {
  const sql = 'SELECT checkpoint_lsn, pg_current_wal_flush_lsn() AS flushed FROM pg_control_checkpoint()';
  const row = getFirstRow(await query<'flushed' | 'checkpoint_lsn'>(sql));
  return { flushLsn: parseLsn(row.flushed), lastCheckpointLsn: parseLsn(row.checkpoint_lsn) };
}
