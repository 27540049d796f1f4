// In-place point-in-time restore of a single-machine cluster.
//
// `planRestore` chooses the base backup and the WAL. `stageRestore` recovers the data next to the cluster, which keeps running. After the user has confirmed and the cluster has stopped, `swapInRestore` replaces the members' data and keeps the previous data. The restored cluster continues on a timeline that has never been used.

import { copyFileSync, existsSync, readdirSync } from 'node:fs';
import { rm } from 'node:fs/promises';
import { join } from 'node:path';
import type { Moment } from '@understudy/core/archive';
import { type ClusterState, type Lsn, lagBytes, type Settings, UnderstudyError } from '@understudy/core/cluster';
import { bytesOfCopy } from '../archive/room.ts';
import type { Recovered } from '../archive/restore-moment.ts';
import { giveTo } from '../postgres/account.ts';
import { memberPaths } from '../postgres/layout.ts';
import { removeMember } from '../postgres/remove-member.ts';
import type { ServerSpec } from '../postgres/replication.ts';
import { setBackStatements } from '../postgres/restore.ts';
import { DEFAULT_SETTINGS } from '../postgres/settings.ts';
import { copySettingsFiles } from '../postgres/settings-files.ts';
import { EmbeddedStore } from '../store/embedded.ts';
import { inspectDirectory, makeFolder, requireSpace, requireVersion } from './directory.ts';
import { beginExchange, completeExchange, undoExchange } from './exchange.ts';
import { type DirectoryLock, lockDirectory } from './lock.ts';
import { initialState } from './members.ts';
import { findOrigin, type FoundOrigin, restoreOrigin } from './origin.ts';
import { type ClusterPaths, memberDirectory } from './paths.ts';
import { findPrograms, madeBy } from './programs.ts';
import type { ProgressListener } from './progress.ts';
import { readSecrets } from './secrets.ts';

/** The number of timelines skipped before the restored data's timeline, reserved for failovers of the running cluster while the restore is staged. */
const TIMELINES_LEFT = 10;

/** A plan for restoring a cluster to a recovery target in its archive. */
export interface SetBackPlan {
  readonly paths: ClusterPaths;
  readonly state: ClusterState;
  readonly origin: Extract<FoundOrigin, { kind: 'archive' }>;
}

/** Completely recovered data, staged next to the cluster's current data. */
export interface BroughtBack {
  readonly spec: ServerSpec;
  readonly recovered: Recovered;
  /** The amount of archived WAL after the recovery target. */
  readonly undoneBytes: number;
}

/** Plans the recovery to the target without changing anything. Throws `no-cluster`, `no-archive`, `archive-unusable` or `moment-unreachable`. */
export async function planSetBack(paths: ClusterPaths, moment: Moment): Promise<SetBackPlan> {
  if (!existsSync(paths.marker) || !existsSync(paths.state)) throw new UnderstudyError('no-cluster', { path: paths.root });
  const { state } = EmbeddedStore.open(paths.state).current;
  if (!state.archive?.to) throw new UnderstudyError('no-archive', { path: paths.root });
  const origin = await findOrigin({ kind: 'archive', from: state.archive.to, moment });
  return { paths, state, origin: origin as SetBackPlan['origin'] };
}

/** Plans the recovery to the latest state, waiting for everything committed so far to be archived. For a stopped cluster it uses the end of the archive. Throws like `planRestore`. */
export async function planNow(paths: ClusterPaths): Promise<SetBackPlan> {
  const now = { kind: 'time', atMs: Date.now(), microseconds: 0 } as const;
  return await planSetBack(paths, now).catch(() => planSetBack(paths, { kind: 'newest' }));
}

/** Plans the recovery to another target in the same archive. Throws like `planRestore`. */
export async function replanned({ paths, state, origin }: SetBackPlan, moment: Moment): Promise<SetBackPlan> {
  const found = await findOrigin({ kind: 'archive', from: state.archive?.to ?? origin.archive.place.title, moment });
  return { paths, state, origin: found as SetBackPlan['origin'] };
}

export interface BringBackOptions {
  readonly settings: Settings;
  readonly progress: ProgressListener;
  readonly signal: AbortSignal;
}

/** Recovers the data next to the cluster, which keeps running. Roles keep their passwords as of the target, except for Understudy's own. The caller must hold the lock of `lockRestore`. Throws UnderstudyError, and removes the staged data in that case. */
export async function bringBack(plan: SetBackPlan, { settings, progress, signal }: BringBackOptions): Promise<BroughtBack> {
  const { paths, state, origin } = plan;
  const content = inspectDirectory(paths);
  const marker = content.kind === 'ours' ? content.marker : null;
  const programs = await findPrograms(marker === null ? settings : madeBy(marker));
  requireVersion(paths, programs.provider.version.major, programs.provider.version.text);
  await dropBroughtBack(paths);
  // Check the space first, because the running cluster writes to the same disk.
  requireSpace(paths.root, 1, await bytesOfCopy(origin.archive, origin.plan));
  const directory = asideOf(plan);
  makeFolder(directory);
  await giveTo(programs.account, directory);
  const { host, port } = leaderOf(state);
  const credentials = readSecrets(paths.secrets);
  const spec = { ...programs, paths: memberPaths(directory), settings: { ...DEFAULT_SETTINGS, port, listenAddress: host }, credentials };
  const timeline = Math.max(state.rule?.timeline ?? 1, origin.plan.newestTimeline) + TIMELINES_LEFT;
  try {
    const statements = setBackStatements(credentials);
    const recovered = (await restoreOrigin(spec, origin, { timeline, progress, paths, statements, signal }))!;
    const newest: Lsn = (await origin.archive.position())?.lsn ?? recovered.lsn;
    return { spec, recovered, undoneBytes: lagBytes(newest, recovered.lsn) };
  } catch (error) {
    await dropBroughtBack(paths);
    throw error;
  }
}

/** Removes staged data that is no longer wanted, or that a killed restore left behind. */
export async function dropBroughtBack({ broughtBack }: ClusterPaths): Promise<void> {
  if (!existsSync(broughtBack)) return;
  for (const id of readdirSync(broughtBack)) await removeMember(join(broughtBack, id));
  await rm(broughtBack, { recursive: true, force: true });
}

/** Allows one restore at a time, since restores share the staging directory. Throws `restore-running`. */
export function lockRestore({ restoring, root }: ClusterPaths): DirectoryLock {
  try {
    return lockDirectory(restoring);
  } catch (error) {
    if (!(error instanceof UnderstudyError && error.code === 'already-running')) throw error;
    throw new UnderstudyError('restore-running', { path: root, ...error.details }, { cause: error });
  }
}

/** Tries the writes that the swap needs while the cluster is still running, because disks are often full when a restore is needed. Throws `set-back-failed`. */
export async function trySwap({ paths, origin }: SetBackPlan, { recovered }: BroughtBack): Promise<void> {
  await toldAsFailure(paths, async () => {
    // This record is harmless if the swap never happens, because the cluster stays on an earlier timeline.
    await origin.archive.noteSetBack({ timeline: recovered.timeline, atMs: Date.now() });
    const trial = join(paths.kept, 'trial');
    makeFolder(trial);
    copyFileSync(paths.state, join(trial, 'state.json'));
    await rm(trial, { recursive: true });
  });
}

/**
 * Replaces the current data with the staged data, and returns the directory in which the current data is kept. The cluster must be stopped. It restarts in its first term, and the other members clone the restored one.
 *
 * Throws `already-running`, `set-back-failed`, or `set-back-overtaken` if the cluster has used up the reserved timelines. Nothing is changed in those cases.
 */
export async function swapIn(plan: SetBackPlan, { recovered, spec }: BroughtBack): Promise<string> {
  const { paths, origin } = plan;
  const lock = lockDirectory(paths.lock);
  try {
    const store = EmbeddedStore.open(paths.state);
    const { state, revision } = store.current;
    if ((state.rule?.timeline ?? 0) >= recovered.timeline) throw new UnderstudyError('set-back-overtaken', { path: paths.root });
    const atMs = Date.now();
    const kept = join(paths.kept, new Date(atMs).toISOString().replaceAll(/[-:]|[.]\d+/g, ''));
    return await toldAsFailure(paths, async () => {
      await origin.archive.noteSetBack({ timeline: recovered.timeline, atMs });
      // Keep the current configuration files: the restore must not change who may connect, and the base backup may come from a replica.
      const { dataDirectory } = memberPaths(memberDirectory(paths, leaderOf(state).id));
      await copySettingsFiles(spec.account, dataDirectory, spec.paths.dataDirectory);
      beginExchange(paths, { id: leaderOf(plan.state).id, directory: asideOf(plan) }, kept);
      const members = Object.values(state.members);
      await store.change(revision, { ...initialState(state.name, members, state.durability), archive: state.archive });
      await store.close();
      await completeExchange(paths);
      return kept;
    });
  } catch (error) {
    undoExchange(paths);
    throw error;
  } finally {
    lock.release();
  }
}

async function toldAsFailure<T>({ root }: ClusterPaths, work: () => Promise<T>): Promise<T> {
  try {
    return await work();
  } catch (error) {
    throw new UnderstudyError('set-back-failed', { path: root, why: (error as Error).message }, { cause: error });
  }
}

const asideOf = ({ paths, state }: SetBackPlan): string => join(paths.broughtBack, leaderOf(state).id);

/** Returns the member that receives the restored data: the primary, or the first member if there is none. */
export function leaderOf({ rule, members }: ClusterState): ClusterState['members'][string] {
  const found = members[rule?.primary ?? ''] ?? Object.values(members)[0];
  if (!found) throw new RangeError('a cluster has members');
  return found;
}
