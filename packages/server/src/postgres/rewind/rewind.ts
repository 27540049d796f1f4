// Rewinds a stopped server whose WAL has diverged from the primary's, so that it can follow that primary without a full clone. The method is pg_rewind's; docs/internals/rewind.md lists the differences.
//
// The server's own WAL shows which blocks it changed after the fork point. Those blocks, all non-relation files and the primary's WAL since the fork are first fetched into a temporary directory and checked. Only then is the data directory renamed, patched, synced and renamed back. A backup_label makes the next start replay from the last checkpoint before the fork, which brings in the primary's changes.

import { constants, copyFile, mkdir, open, readdir, readFile, rename, rm } from 'node:fs/promises';
import { dirname, join } from 'node:path';
import { segmentName } from '@understudy/core/archive';
import { formatLsn, type Lsn, type SourceAddress } from '@understudy/core/cluster';
import { giveTo } from '../account.ts';
import { openConnection } from '../connection.ts';
import { withRecoveryUpTo } from '../control-file.ts';
import { asSuperuser } from '../credentials.ts';
import { PostgresError } from '../errors.ts';
import { fenceServer } from '../fence.ts';
import { syncDirectory, syncTree, writeFileAtomically } from '../files.ts';
import { unfinishedDirectory } from '../layout.ts';
import { findPostmaster } from '../postmaster.ts';
import type { ServerSpec } from '../replication.ts';
import { tlsOfMember } from '../settings.ts';
import { ensureSlot } from '../slots.ts';
import { FENCE_DEADLINE_MS } from '../start.ts';
import { linkedTablespaces } from '../tablespaces.ts';
import { impossible } from './changes.ts';
import { type Divergence, readDivergence, readSourceWal } from './divergence.ts';
import { DATA_FOLDERS, EMPTIED_FOLDERS, type Plan, planFiles, walFileAt, walRanges } from './plan.ts';
import { type Ask, listSource, lookAtSource, readRanges, type RewindSource, walPositions } from './source.ts';
import { spool } from './spool.ts';
import { applyPlan, listTarget, type Read, type Target } from './target.ts';

const CONNECT_DEADLINE_MS = 10_000;
const ANSWER_DEADLINE_MS = 30_000;
const CHECKPOINT_DEADLINE_MS = 300_000;

interface RewindOptions {
  /** The primary to rewind to. The connection uses superuser access. */
  readonly source: SourceAddress;
  /** The physical slot to create on the primary if it is missing, so that WAL after the rewind is retained. */
  readonly slotName: string;
  readonly signal?: AbortSignal;
}

/** Everything that is fetched and checked before the data directory is changed. */
interface Fetched {
  readonly source: RewindSource;
  readonly divergence: Divergence;
  readonly files: Plan;
  readonly read: Read;
  /** Contains the source's timeline histories, and its WAL from the segment of the fork on. */
  readonly walDirectory: string;
  /** The rewound server is consistent once it has replayed up to this position. */
  readonly endLsn: Lsn;
}

/**
 * Undoes what a stopped server wrote after it diverged from the primary, by fetching the blocks that differ. The result is equivalent to a clone: it starts as a replica, and has all the WAL that it needs to become consistent. Returns the number of bytes fetched.
 *
 * @throws `rewind-failed` if the disk failed while the files were being changed, in which case the data directory is gone. With any other error (`rewind-impossible`, or those of withConnection) nothing was changed.
 */
export async function rewind(spec: ServerSpec, { source: address, slotName, signal }: RewindOptions): Promise<number> {
  const { dataDirectory } = spec.paths;
  if (await findPostmaster(dataDirectory)) throw new PostgresError('already-running', `a postmaster is running in ${dataDirectory}`);
  // Children of a dead postmaster may still be writing.
  await fenceServer(dataDirectory, FENCE_DEADLINE_MS);
  const within = (deadlineMs: number) => ({ deadlineMs, applicationName: 'understudy_rewind', ...(signal ? { signal } : {}) });
  const endpoint = { host: address.host, port: address.port, ...asSuperuser(spec.credentials), tls: tlsOfMember(spec.settings) };
  const connection = await openConnection(endpoint, within(CONNECT_DEADLINE_MS));
  const ask: Ask = async text => (await connection.during(within(ANSWER_DEADLINE_MS), () => connection.query(text)))[0] ?? [];
  try {
    // JIT-compiling the file listing query would take longer than all the rest.
    await ask('SET jit = off');
    const source = await lookAtSource(ask);
    const divergence = await readDivergence(dataDirectory, spec.provider.version.major, source);
    await connection.during(within(CHECKPOINT_DEADLINE_MS), async () => {
      await ensureSlot(connection, slotName);
      // The source's files must contain every change from before the point at which replay starts.
      await connection.query('CHECKPOINT');
    });
    return await fetchAndChange(spec, ask, source, divergence);
  } finally {
    connection.close();
  }
}

async function fetchAndChange(spec: ServerSpec, ask: Ask, source: RewindSource, divergence: Divergence): Promise<number> {
  const { dataDirectory } = spec.paths;
  if ((await readdir(join(dataDirectory, 'pg_tblspc'))).sort().join() !== source.tablespaces.join())
    throw impossible('the source has other tablespaces');
  const folders = [...DATA_FOLDERS, ...source.tablespaces.map(oid => `pg_tblspc/${oid}/${source.releaseFolder}`)];
  const [here, there] = await Promise.all([listTarget(dataDirectory, folders), listSource(ask, folders)]);
  const files = planFiles(here, there, divergence.changes, source);
  // Fail early if the source no longer has the WAL, before fetching a lot of data.
  await planWal(ask, source, divergence);
  const directory = `${dataDirectory}.fetched`;
  await rm(directory, { recursive: true, force: true });
  await mkdir(directory, { mode: 0o700 });
  const file = await open(join(directory, 'blocks'), 'ax+', 0o600);
  try {
    const fetch: Read = ranges => readRanges(ask, ranges);
    const read = await spool(file, files.fetch, fetch);
    const { wal, lastCheckpointLsn } = await planWal(ask, source, divergence);
    const walBytes = await applyPlan({ account: null, directory }, wal, fetch);
    const walDirectory = join(directory, 'pg_wal');
    const endLsn = await readSourceWal(walDirectory, source, divergence);
    if (walBytes < wal.fetch.reduce((sum, { length }) => sum + length, 0) || endLsn <= lastCheckpointLsn)
      throw impossible('the WAL of the source cannot be read to its end');
    return walBytes + (await changeAside(spec, { source, divergence, files, read, walDirectory, endLsn }));
  } finally {
    await file.close();
    await rm(directory, { recursive: true, force: true });
  }
}

/** Plans the fetch of the source's timeline histories and its WAL from the fork up to now. Throws `rewind-impossible`. */
async function planWal(ask: Ask, source: RewindSource, { forkLsn }: Divergence): Promise<{ wal: Plan; lastCheckpointLsn: Lsn }> {
  const { flushLsn, lastCheckpointLsn } = await walPositions(ask);
  const there = await listSource(ask, ['pg_wal']);
  const segments = walRanges(source, forkLsn, flushLsn);
  const missing = segments.find(({ path }) => !there.has(path));
  if (missing) throw impossible(`the source has removed ${missing.path}`);
  const histories = [...there].filter(([path]) => path.endsWith('.history')).map(([path, size]) => ({ path, offset: 0, length: size! }));
  const cut = new Map(segments.map(({ path }) => [path, source.walSegmentBytes]));
  return { wal: { remove: [], directories: ['pg_wal'], cut, fetch: [...histories, ...segments] }, lastCheckpointLsn };
}

/** Applies the changes under the staging name, so that a half-rewound directory is never mistaken for a member. */
async function changeAside({ account, paths }: ServerSpec, fetched: Fetched): Promise<number> {
  const directory = unfinishedDirectory(paths);
  await rm(directory, { recursive: true, force: true });
  await rename(paths.dataDirectory, directory);
  try {
    await syncDirectory(dirname(directory));
    const bytes = await change({ account, directory }, fetched);
    // WAL and tablespaces may be on separate disks.
    const elsewhere = (await linkedTablespaces(directory)).map(({ location }) => location);
    for (const place of [directory, join(directory, 'pg_wal'), ...elsewhere]) await syncTree(place);
    await rename(directory, paths.dataDirectory);
    await syncDirectory(dirname(directory));
    return bytes;
  } catch (error) {
    throw new PostgresError('rewind-failed', (error as Error).message, { cause: error });
  }
}

async function change(target: Target, { source, divergence, files, read, walDirectory, endLsn }: Fetched): Promise<number> {
  const { account, directory } = target;
  const past = [...(await listTarget(directory, EMPTIED_FOLDERS)).keys()].filter(path => !EMPTIED_FOLDERS.includes(path));
  const forkSegment = walFileAt(source, divergence.forkLsn).slice(8);
  const diverged = [...(await listTarget(directory, ['pg_wal'])).keys()].filter(
    path => path.includes('.history') || (/\/[0-9A-F]{8}([0-9A-F]{16})/.exec(path)?.[1] ?? '') >= forkSegment,
  );
  const bytes = await applyPlan(target, { ...files, remove: [...files.remove, ...past, ...diverged] }, read);
  for (const name of await readdir(walDirectory)) {
    const path = join(directory, 'pg_wal', name);
    await copyFile(join(walDirectory, name), path, constants.COPYFILE_EXCL);
    await giveTo(account, path);
  }
  // pg_control is the source's copy at this point.
  const control = join(directory, 'global', 'pg_control');
  await writeFileAtomically(account, control, withRecoveryUpTo(await readFile(control), { timeline: source.timeline, lsn: endLsn }));
  await writeFileAtomically(account, join(directory, 'backup_label'), backupLabel(source, divergence));
  await writeFileAtomically(account, join(directory, 'standby.signal'), '');
  return bytes;
}

/** With `BACKUP FROM: standby`, recovery uses minRecoveryPoint as the end of the backup (read_backup_label in xlogrecovery.c). */
function backupLabel(source: RewindSource, { redoLsn, checkpointLsn, checkpointTimeline }: Divergence): string {
  return [
    `START WAL LOCATION: ${formatLsn(redoLsn)} (file ${segmentName(checkpointTimeline, redoLsn, source.walSegmentBytes)})`,
    `CHECKPOINT LOCATION: ${formatLsn(checkpointLsn)}`,
    'BACKUP METHOD: rewind',
    'BACKUP FROM: standby',
    '',
  ].join('\n');
}
