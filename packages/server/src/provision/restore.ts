// In-place point-in-time restore.
//
// `planRestore` chooses the base backup and the WAL. `stageRestore` recovers the data into a staging directory while
// the cluster keeps running. After the user has confirmed and the cluster has stopped, `swapInRestoredData` replaces
// the members' data and sets the previous data aside. The restored cluster continues on a timeline that has never been
// used. On several machines, restore-member.ts takes the place of that last step.

import { join } from 'node:path';
import type { RecoveryStopPoint } from '@understudy/archive';
import {
  Archive,
  assertIsArchiveWriter,
  claimArchive,
  estimateRestoreBytes,
  openArchiveStorage,
} from '@understudy/archive';
import type { RecoveryTarget } from '@understudy/core/archive';
import {
  type ClusterState,
  type Lsn,
  lagBytes,
  redactArchiveAddress,
  type Settings,
  UnderstudyError,
} from '@understudy/core/cluster';
import { resetStateForRestore } from '@understudy/core/failover';
import { chownToAccount, restrictPermissions } from '@understudy/os';
import { copyFileSync, existsSync, readdirSync, rm } from '@understudy/os/fs';
import { copySettingsFiles, DEFAULT_SETTINGS, type ServerSpec } from '@understudy/postgres/config';
import { memberPaths, readControlFile } from '@understudy/postgres/formats';
import { removeMemberDirectory } from '@understudy/postgres/instance';
import { EmbeddedStore } from '@understudy/store';
import {
  ensureTraversableDirectory,
  inspectClusterDirectory,
  requireDiskSpace,
  requireMatchingMajorVersion,
} from '../cluster-dir/directory.ts';
import { type DirectoryLock, lockDirectory } from '../cluster-dir/lock.ts';
import { measureLinkedWal } from '../cluster-dir/other-disks.ts';
import { type ClusterPaths, memberDirectory } from '../cluster-dir/paths.ts';
import type { ProgressListener } from '../cluster-dir/progress.ts';
import { readSecrets } from '../cluster-dir/secrets.ts';
import { readStateCopy } from '../cluster-dir/state-copy.ts';
import { beginDataSwap, commitDataSwap, finishDataSwap, rollBackDataSwap } from '../cluster-dir/swap.ts';
import { foreignArchiveError, resolveKeyFile } from './archive-config.ts';
import { binarySettingsFromMarker, findOrInstallPostgres } from './binaries.ts';
import {
  describeRecoveryTarget,
  type ResolvedDataOrigin,
  resolveDataOrigin,
  restoreFromOrigin,
  translateArchiveErrors,
} from './origin.ts';

/**
 * The restored data's timeline ID is this much higher than the newest existing one. The IDs in between stay free,
 * because the running cluster may fail over while the restore is being staged.
 */
const TIMELINE_GAP = 10;

/** A plan for restoring a cluster to a recovery target in its archive. */
export interface RestorePlan {
  readonly paths: ClusterPaths;
  readonly state: ClusterState;
  /** The path of the archive's key file, or null. */
  readonly keyFile: string | null;
  readonly origin: Extract<ResolvedDataOrigin, { kind: 'archive' }>;
}

/** Completely recovered data, staged next to the cluster's current data. */
export interface StagedRestore {
  readonly spec: ServerSpec;
  /** Where the recovery ended. */
  readonly recovered: RecoveryStopPoint;
  /** The amount of archived WAL after the recovery target. The restore discards the changes in that WAL. */
  readonly discardedWalBytes: number;
}

/**
 * Plans the recovery to the target without changing anything. `namedKeyFile` is the value of `backups.keyFile`. Throws
 * `no-cluster`, `no-archive`, `archive-unusable`, `archive-key`, `archive-refused` or `moment-unreachable`.
 */
export async function planRestore(
  paths: ClusterPaths,
  namedKeyFile: string | null,
  target: RecoveryTarget,
  backupId?: string,
): Promise<RestorePlan> {
  const { state, from, keyFile } = await useClusterArchive(paths, namedKeyFile, async archive => {
    // On several machines, the archive is written by whichever machine has the primary.
    if (!isMemberOfMultiMachineCluster(paths))
      await assertIsArchiveWriter(archive, await archive.readPosition(), paths.archiveSequence);
  });
  const purpose = { kind: 'in-place', originalDirectory: primaryDataDirectory(paths, state) } as const;
  const origin = await resolveDataOrigin({ kind: 'archive', from, keyFile, target, backupId, purpose });
  return { paths, state, keyFile, origin: origin as RestorePlan['origin'] };
}

/**
 * Lets a cluster whose directory was moved continue its archive. Throws `no-cluster`, `no-archive`, `archive-unusable`
 * or `archive-refused`.
 */
export async function claimClusterArchive(paths: ClusterPaths, namedKeyFile: string | null): Promise<void> {
  await useClusterArchive(paths, namedKeyFile, archive => claimArchive(archive, paths.archiveSequence));
}

/** Returns true if `understudy member` runs in this directory, which then has only a copy of the cluster state. */
export function isMemberOfMultiMachineCluster(paths: ClusterPaths): boolean {
  return !existsSync(paths.state) && readStateCopy(paths) !== null;
}

/** Calls `use` with the cluster's archive, if it exists. Returns the cluster's state and the archive's location. */
async function useClusterArchive(
  paths: ClusterPaths,
  namedKeyFile: string | null,
  use: (archive: Archive) => Promise<void>,
): Promise<{ state: ClusterState; from: string; keyFile: string | null }> {
  const state = existsSync(paths.state) ? (await EmbeddedStore.open(paths.state)).current.state : readStateCopy(paths);
  if (!existsSync(paths.marker) || state === null) throw new UnderstudyError('no-cluster', { path: paths.root });
  const from = state.archive?.to;
  if (!from) throw new UnderstudyError('no-archive', { path: paths.root });
  const keyFile = resolveKeyFile(state.archive, namedKeyFile);
  await translateArchiveErrors(redactArchiveAddress(from), async () => {
    const archive = await Archive.openIfExists(await openArchiveStorage(from, keyFile));
    if (archive === null) return;
    if (!archive.mayBelongTo(state.archive?.id)) throw foreignArchiveError(from, archive.owner.cluster, 'one-machine');
    await use(archive);
  });
  return { state, from, keyFile };
}

/**
 * Plans the recovery to the current time, for which `resolveDataOrigin` waits until the recent WAL is archived. If that
 * planning fails, for example because the cluster is stopped, plans the recovery to the end of the archive instead.
 * Throws like `planRestore`.
 */
export async function planRestoreToLatest(
  paths: ClusterPaths,
  namedKeyFile: string | null,
  backupId?: string,
): Promise<RestorePlan> {
  const now = { kind: 'time', atMs: Date.now(), microseconds: 0 } as const;
  return await planRestore(paths, namedKeyFile, now, backupId).catch(() =>
    planRestore(paths, namedKeyFile, { kind: 'newest' }, backupId),
  );
}

export interface StageRestoreOptions {
  readonly settings: Settings;
  readonly secretsPath: string;
  readonly progress: ProgressListener;
  readonly signal: AbortSignal;
}

/**
 * Recovers the data into the staging directory while the cluster keeps running. The user's roles get the passwords that
 * they had at the recovery target, and Understudy's roles get the current ones. The caller must hold the lock from
 * `acquireRestoreLock`. On failure, removes the staged data and throws UnderstudyError.
 */
export async function stageRestore(
  plan: RestorePlan,
  { settings, secretsPath, progress, signal }: StageRestoreOptions,
): Promise<StagedRestore> {
  const { paths, state, origin } = plan;
  if (origin.archive.owner.systemId !== state.systemId)
    throw new UnderstudyError('moment-unreachable', {
      moment: describeRecoveryTarget(origin.target),
      why: `the cluster then ran PostgreSQL ${origin.major}, and a restore cannot cross a major upgrade; \`understudy fork --at\` can`,
    });
  const content = await inspectClusterDirectory(paths);
  const marker = content.kind === 'ours' ? content.marker : null;
  const installation = await findOrInstallPostgres(marker === null ? settings : binarySettingsFromMarker(marker));
  await requireMatchingMajorVersion(paths, installation.provider.version.major, installation.provider.version.text);
  await removeStagedRestore(paths);
  // Check the free space first, because filling the disk would also disrupt the running cluster.
  await requireDiskSpace(
    paths.root,
    1,
    (await estimateRestoreBytes(origin.archive, origin.plan)) + (await measureLinkedWal(paths)),
  );
  const directory = stagingDirectory(plan);
  await ensureTraversableDirectory(directory);
  await restrictPermissions(directory, 0o700);
  await chownToAccount(installation.account, directory);
  const { host, port } = primaryOrFirstMember(state);
  const credentials = await readSecrets(secretsPath);
  const spec = {
    ...installation,
    paths: memberPaths(directory),
    settings: { ...DEFAULT_SETTINGS, port, listenAddress: host },
    credentials,
  };
  const minTimeline = Math.max(state.rule?.timeline ?? 1, origin.plan.newestTimeline) + TIMELINE_GAP;
  try {
    const recovered = (await restoreFromOrigin(spec, origin, {
      minTimeline,
      progress,
      paths,
      signal,
    }))!;
    const archiveEndLsn: Lsn = (await origin.archive.readPosition())?.lsn ?? recovered.lsn;
    return { spec, recovered, discardedWalBytes: lagBytes(archiveEndLsn, recovered.lsn) };
  } catch (error) {
    await removeStagedRestore(paths);
    throw error;
  }
}

/** Removes staged data that is no longer wanted, or that a killed restore left behind. */
export async function removeStagedRestore({ restoreStaging }: ClusterPaths): Promise<void> {
  if (!existsSync(restoreStaging)) return;
  for (const id of readdirSync(restoreStaging)) await removeMemberDirectory(join(restoreStaging, id));
  await rm(restoreStaging, { recursive: true, force: true });
}

/**
 * Takes the lock that allows only one restore at a time, since restores share the staging directory. Throws
 * `restore-running`.
 */
export async function acquireRestoreLock({ restoreLock, root }: ClusterPaths): Promise<DirectoryLock> {
  try {
    return await lockDirectory(restoreLock);
  } catch (error) {
    if (!(error instanceof UnderstudyError && error.code === 'already-running')) throw error;
    throw new UnderstudyError('restore-running', { path: root, ...error.details }, { cause: error });
  }
}

/**
 * Tries out the writes that `swapInRestoredData` needs, so that a failure shows before the cluster is stopped. Disks
 * are often full when a restore is needed. One write is permanent: the restore's timeline is recorded in the archive.
 * Throws `set-back-failed`.
 */
export async function checkCanSwapInRestoredData(
  { paths, origin }: RestorePlan,
  { recovered }: StagedRestore,
): Promise<void> {
  await wrapErrorsAsRestoreFailure(paths, async () => {
    // Recording the restore's timeline in the archive is harmless if the swap never happens, because the cluster then
    // stays on a lower timeline.
    await origin.archive.recordRestore({ timeline: recovered.timeline, atMs: Date.now() });
    const trialDirectory = join(paths.preRestore, 'trial');
    await ensureTraversableDirectory(trialDirectory);
    copyFileSync(paths.state, join(trialDirectory, 'state.json'));
    await rm(trialDirectory, { recursive: true });
  });
}

/**
 * Replaces the current data with the staged data, and returns the directory to which the current data was moved. The
 * cluster must be stopped. The cluster state is reset, so at the next start the member that has the data becomes
 * the primary, and the other members clone it.
 *
 * Throws `already-running` or `set-back-failed`. Throws `set-back-overtaken` if failovers have meanwhile brought the
 * cluster to the restored data's timeline. If an error occurs before the swap is committed, the cluster keeps its
 * current data and state.
 */
export async function swapInRestoredData(plan: RestorePlan, { recovered, spec }: StagedRestore): Promise<string> {
  const { paths, origin } = plan;
  const lock = await lockDirectory(paths.lock);
  try {
    const store = await EmbeddedStore.open(paths.state);
    const { state, revision } = store.current;
    if ((state.rule?.timeline ?? 0) >= recovered.timeline)
      throw new UnderstudyError('set-back-overtaken', { path: paths.root });
    const atMs = Date.now();
    const preRestoreDirectory = join(paths.preRestore, new Date(atMs).toISOString().replaceAll(/[-:]|[.]\d+/g, ''));
    await wrapErrorsAsRestoreFailure(paths, async () => {
      await finishDataSwap(paths);
      await origin.archive.recordRestore({ timeline: recovered.timeline, atMs });
      // The configuration may have changed since the data was staged, and the restore must not change who may connect.
      await copySettingsFiles(spec.account, primaryDataDirectory(paths, state), spec.paths.dataDirectory);
      const { systemId: recoveredSystemId } = await readControlFile(spec.paths.dataDirectory);
      await beginDataSwap(
        paths,
        { id: primaryOrFirstMember(plan.state).id, directory: stagingDirectory(plan) },
        preRestoreDirectory,
      );
      await store.compareAndSwap(revision, resetStateForRestore(state, recoveredSystemId));
      await store.close();
      await commitDataSwap(paths);
    });
    await finishDataSwap(paths);
    return preRestoreDirectory;
  } catch (error) {
    await rollBackDataSwap(paths);
    throw error;
  } finally {
    await lock.release();
  }
}

async function wrapErrorsAsRestoreFailure<T>({ root }: ClusterPaths, work: () => Promise<T>): Promise<T> {
  try {
    return await work();
  } catch (error) {
    throw new UnderstudyError('set-back-failed', { path: root, why: (error as Error).message }, { cause: error });
  }
}

const stagingDirectory = ({ paths, state }: RestorePlan): string =>
  join(paths.restoreStaging, primaryOrFirstMember(state).id);

/**
 * Returns the data directory whose configuration a restore keeps: the primary's, or that of this machine's member if
 * the primary runs elsewhere.
 */
function primaryDataDirectory(paths: ClusterPaths, state: ClusterState): string {
  const primary = primaryOrFirstMember(state).id;
  const local = [primary, ...Object.keys(state.members)].find(id => existsSync(memberDirectory(paths, id)));
  return memberPaths(memberDirectory(paths, local ?? primary)).dataDirectory;
}

/** Returns the member that receives the restored data: the primary, or the first member if there is none. */
export function primaryOrFirstMember({ rule, members }: ClusterState): ClusterState['members'][string] {
  const member = members[rule?.primary ?? ''] ?? Object.values(members)[0];
  if (!member) throw new RangeError('a cluster has members');
  return member;
}
