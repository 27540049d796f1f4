// Rewinds a stopped server whose WAL has diverged from that of the primary (the "source"), so that the server can
// become a replica without a full clone. The method is pg_rewind's; docs/internals/rewind.md lists the differences.
//
// The stopped server's WAL shows which blocks it changed after the fork, the position at which the two servers
// diverged. Those blocks, all non-relation files and the primary's WAL since the fork are first fetched into a
// temporary directory and checked. Only then is the data directory renamed, patched, synced and renamed back. A
// backup_label makes the next start replay from the last checkpoint before the fork, which brings in the primary's
// changes.

import { basename, dirname, join } from 'node:path';
import { formatLsn, type Lsn, PostgresError, type SourceServerAddress } from '@understudy/core/cluster';
import { parseWalSegmentName, walSegmentName, walSegmentStart } from '@understudy/core/wal';
import { chownToAccount, syncDirectory, syncTree, writeFileAtomically } from '@understudy/os';
import { constants, copyFile, mkdir, open, readdir, readFile, rename, rm } from '@understudy/os/fs';
import { openConnection } from '../client/connection.ts';
import { type ServerSpec, superuserEndpointOfMember } from '../config/spec.ts';
import { withMinRecoveryPoint } from '../formats/control-file.ts';
import { stagingDirectoryPath } from '../formats/layout.ts';
import { fenceServer } from '../instance/fence.ts';
import { findPostmaster } from '../instance/postmaster.ts';
import { ensureSlot } from '../instance/slots.ts';
import { FENCE_TIMEOUT_MS } from '../instance/start.ts';
import { listLinkedTablespaces } from '../instance/tablespaces.ts';
import { rewindImpossibleError } from './changes.ts';
import { analyzeDivergence, type Divergence, verifySourceWal } from './divergence.ts';
import { planRewind, REWIND_DATA_FOLDERS, REWIND_EMPTIED_FOLDERS, type RewindPlan, walFileRanges } from './plan.ts';
import {
  inspectRewindSource,
  listSourceFiles,
  type RewindSource,
  readSourceFileRanges,
  readSourceWalPositions,
  type SourceQueryRunner,
} from './source.ts';
import { spoolRangesToFile } from './spool.ts';
import { applyRewindPlan, type FileRangeReader, listRewindTargetFiles, type RewindTarget } from './target.ts';

const CONNECT_TIMEOUT_MS = 10_000;
const QUERY_TIMEOUT_MS = 30_000;
const CHECKPOINT_TIMEOUT_MS = 300_000;

interface RewindOptions {
  /** The primary to rewind to. The connection uses superuser access. */
  readonly source: SourceServerAddress;
  /** The physical slot to create on the primary if it is missing, so that WAL after the rewind is retained. */
  readonly slotName: string;
  /** Multiplies the timeouts, so that a retry can give a slow source more time. Defaults to 1. */
  readonly timeoutFactor?: number;
  readonly signal?: AbortSignal;
}

/** Everything that is fetched and checked before the data directory is changed. */
interface PreparedRewind {
  readonly source: RewindSource;
  readonly divergence: Divergence;
  readonly filePlan: RewindPlan;
  /** Reads the fetched file ranges back from the temporary file. */
  readonly readSpooled: FileRangeReader;
  /**
   * The directory that holds the source's timeline history files and WAL, starting with the segment that contains the
   * fork.
   */
  readonly walDirectory: string;
  /** The rewound server is consistent once it has replayed up to this position. */
  readonly endLsn: Lsn;
}

/**
 * Undoes what a stopped server wrote after it diverged from the primary, by fetching the blocks that differ. The result
 * is equivalent to a clone: it starts as a replica, and has all the WAL that it needs to become consistent. Returns the
 * number of bytes fetched.
 *
 * @throws `rewind-failed` if the disk failed while the files were being changed, in which case the data directory is
 *   gone. After `already-running`, `rewind-impossible` or a connection error, the data directory is unchanged.
 */
export async function rewindServer(
  spec: ServerSpec,
  { source: address, slotName, timeoutFactor = 1, signal }: RewindOptions,
): Promise<number> {
  const { dataDirectory } = spec.paths;
  if (await findPostmaster(dataDirectory))
    throw new PostgresError('already-running', `a postmaster is running in ${dataDirectory}`);
  // Children of a dead postmaster may still be writing.
  await fenceServer(dataDirectory, FENCE_TIMEOUT_MS);
  const connectionOptions = (timeoutMs: number) => ({
    timeoutMs: timeoutMs * timeoutFactor,
    applicationName: 'understudy_rewind',
    signal,
  });
  const endpoint = superuserEndpointOfMember(spec, address);
  const connection = await openConnection(endpoint, connectionOptions(CONNECT_TIMEOUT_MS));
  const query: SourceQueryRunner = text =>
    connection.runWithTimeout(connectionOptions(QUERY_TIMEOUT_MS), () => connection.queryRows(text));
  try {
    // JIT-compiling the file listing query would take longer than all the rest.
    await query('SET jit = off');
    const source = await inspectRewindSource(query);
    const divergence = await analyzeDivergence(dataDirectory, spec.provider.version.major, source);
    await connection.runWithTimeout(connectionOptions(CHECKPOINT_TIMEOUT_MS), async () => {
      await ensureSlot(connection, slotName);
      // Run a checkpoint, so that the source's files contain every change made before the point at which replay starts.
      await connection.query('CHECKPOINT');
    });
    return await fetchAndApply(spec, query, source, divergence);
  } finally {
    connection.close();
  }
}

async function fetchAndApply(
  spec: ServerSpec,
  query: SourceQueryRunner,
  source: RewindSource,
  divergence: Divergence,
): Promise<number> {
  const { dataDirectory } = spec.paths;
  if ((await readdir(join(dataDirectory, 'pg_tblspc'))).sort().join() !== source.tablespaces.join())
    throw rewindImpossibleError('the source has other tablespaces');
  const folders = [
    ...REWIND_DATA_FOLDERS,
    ...source.tablespaces.map(oid => `pg_tblspc/${oid}/${source.tablespaceVersionDirectory}`),
  ];
  const [localFiles, sourceFiles] = await Promise.all([
    listRewindTargetFiles(dataDirectory, folders),
    listSourceFiles(query, folders),
  ]);
  const filePlan = planRewind(localFiles, sourceFiles, divergence.changes, source);
  // Fail early if the source no longer has the WAL, before fetching a lot of data.
  await planWalFetch(query, source, divergence);
  const fetchDirectory = `${dataDirectory}.fetched`;
  await rm(fetchDirectory, { recursive: true, force: true });
  await mkdir(fetchDirectory, { mode: 0o700 });
  const spoolFile = await open(join(fetchDirectory, 'blocks'), 'ax+', 0o600);
  try {
    const fetch: FileRangeReader = ranges => readSourceFileRanges(query, ranges);
    const readSpooled = await spoolRangesToFile(spoolFile, filePlan.fetch, fetch);
    const { wal, lastCheckpointLsn } = await planWalFetch(query, source, divergence);
    const walBytes = await applyRewindPlan({ account: null, directory: fetchDirectory }, wal, fetch);
    const walDirectory = join(fetchDirectory, 'pg_wal');
    const endLsn = await verifySourceWal(walDirectory, source, divergence);
    if (walBytes < wal.fetch.reduce((sum, { length }) => sum + length, 0) || endLsn <= lastCheckpointLsn)
      throw rewindImpossibleError('the WAL of the source cannot be read to its end');
    return (
      walBytes +
      (await applyChangesInStagingDirectory(spec, { source, divergence, filePlan, readSpooled, walDirectory, endLsn }))
    );
  } finally {
    await spoolFile.close();
    await rm(fetchDirectory, { recursive: true, force: true });
  }
}

/**
 * Plans the fetch of the source's timeline histories and its WAL from the fork up to now. Throws `rewind-impossible`.
 */
async function planWalFetch(
  query: SourceQueryRunner,
  source: RewindSource,
  { forkLsn }: Divergence,
): Promise<{ wal: RewindPlan; lastCheckpointLsn: Lsn }> {
  const { flushLsn, lastCheckpointLsn } = await readSourceWalPositions(query);
  const sourceFiles = await listSourceFiles(query, ['pg_wal']);
  const segments = walFileRanges(source, forkLsn, flushLsn);
  const missing = segments.find(({ path }) => !sourceFiles.has(path));
  if (missing) throw rewindImpossibleError(`the source has removed ${missing.path}`);
  const histories = [...sourceFiles]
    .filter(([path]) => path.endsWith('.history'))
    .map(([path, size]) => ({ path, offset: 0, length: size! }));
  const truncateTo = new Map(segments.map(({ path }) => [path, source.walSegmentBytes]));
  return {
    wal: { remove: [], createDirectories: ['pg_wal'], truncateTo, fetch: [...histories, ...segments] },
    lastCheckpointLsn,
  };
}

/**
 * Renames the data directory to the staging path, applies the changes, and renames it back. A half-rewound directory is
 * therefore never mistaken for a valid data directory.
 */
async function applyChangesInStagingDirectory(
  { account, paths }: ServerSpec,
  prepared: PreparedRewind,
): Promise<number> {
  const directory = stagingDirectoryPath(paths);
  await rm(directory, { recursive: true, force: true });
  await rename(paths.dataDirectory, directory);
  try {
    await syncDirectory(dirname(directory));
    const bytes = await applyChanges({ account, directory }, prepared);
    // WAL and tablespaces may be on separate disks.
    const tablespaceLocations = (await listLinkedTablespaces(directory)).map(({ location }) => location);
    for (const root of [directory, join(directory, 'pg_wal'), ...tablespaceLocations]) await syncTree(root);
    await rename(directory, paths.dataDirectory);
    await syncDirectory(dirname(directory));
    return bytes;
  } catch (error) {
    throw new PostgresError('rewind-failed', (error as Error).message, { cause: error });
  }
}

async function applyChanges(
  target: RewindTarget,
  { source, divergence, filePlan, readSpooled, walDirectory, endLsn }: PreparedRewind,
): Promise<number> {
  const { account, directory } = target;
  const transientFiles = [...(await listRewindTargetFiles(directory, REWIND_EMPTIED_FOLDERS)).keys()].filter(
    path => !REWIND_EMPTIED_FOLDERS.includes(path),
  );
  const forkSegmentLsn = walSegmentStart(divergence.forkLsn, source.walSegmentBytes);
  const divergedWalFiles = [...(await listRewindTargetFiles(directory, ['pg_wal'])).keys()].filter(path => {
    // The part before the first dot also matches a segment's status file and a backup history file.
    const segment = parseWalSegmentName(basename(path).replace(/\..*/s, ''), source.walSegmentBytes);
    return path.includes('.history') || (segment !== null && segment.startLsn >= forkSegmentLsn);
  });
  const bytes = await applyRewindPlan(
    target,
    { ...filePlan, remove: [...filePlan.remove, ...transientFiles, ...divergedWalFiles] },
    readSpooled,
  );
  for (const name of await readdir(walDirectory)) {
    const path = join(directory, 'pg_wal', name);
    await copyFile(join(walDirectory, name), path, constants.COPYFILE_EXCL);
    await chownToAccount(account, path);
  }
  // The plan has replaced pg_control with the source's copy. Edit that copy so that it describes a standby that becomes
  // consistent at `endLsn`.
  const controlFilePath = join(directory, 'global', 'pg_control');
  await writeFileAtomically(
    account,
    controlFilePath,
    withMinRecoveryPoint(await readFile(controlFilePath), { timeline: source.timeline, lsn: endLsn }),
  );
  await writeFileAtomically(account, join(directory, 'backup_label'), backupLabel(source, divergence));
  await writeFileAtomically(account, join(directory, 'standby.signal'), '');
  return bytes;
}

/**
 * With `BACKUP FROM: standby`, recovery uses minRecoveryPoint as the end of the backup (read_backup_label in
 * xlogrecovery.c).
 */
function backupLabel(source: RewindSource, { redoLsn, checkpointLsn, checkpointTimeline }: Divergence): string {
  return [
    `START WAL LOCATION: ${formatLsn(redoLsn)} (file ${walSegmentName(checkpointTimeline, redoLsn, source.walSegmentBytes)})`,
    `CHECKPOINT LOCATION: ${formatLsn(checkpointLsn)}`,
    'BACKUP METHOD: rewind',
    'BACKUP FROM: standby',
    '',
  ].join('\n');
}
