// The origin of a new cluster's data: a backup, a running server or an archive. Validates the origin first, and then creates the first member's data directory from it.

import { type Moment, momentText, type RecoveryFault, type RecoveryPlan, type RecoveryResult } from '@understudy/core/archive';
import { formatLsn, UnderstudyError } from '@understudy/core/cluster';
import { Archive } from '../archive/archive.ts';
import { tellGap } from '../archive/gap.ts';
import { openPlace } from '../archive/open-place.ts';
import { ArchiveError } from '../archive/place.ts';
import { type Recovered, restoreMoment } from '../archive/restore-moment.ts';
import { PostgresError } from '../postgres/errors.ts';
import type { ServerSpec } from '../postgres/replication.ts';
import { readAbout } from '../postgres/backup.ts';
import { restoreBackup } from '../postgres/restore.ts';
import type { Endpoint } from '../postgres/connection.ts';
import { pause } from '../waiting.ts';
import { type CopiedServer, copyInto, findServer } from './copied-server.ts';
import { toBackupError } from './errors.ts';
import type { CopyPaths } from './following-file.ts';
import type { ProgressListener } from './progress.ts';

/** A running cluster archives everything within this time, even when it is idle. */
const SOON_MS = 15_000;
const LOOK_AGAIN_MS = 500;

/** The source of a new cluster's initial data. */
export type Origin =
  /** A directory written by `backup create`. */
  | { readonly kind: 'backup'; readonly directory: string }
  /** A running external server, as it is now or, if followed, as it is when `switch` is run. */
  | { readonly kind: 'server'; readonly endpoint: Endpoint; readonly isFollowed: boolean }
  /** A recovery target in an archive, which is a directory or `s3://bucket/prefix`. */
  | { readonly kind: 'archive'; readonly from: string; readonly moment: Moment };

/** An origin that has been validated, before anything is created. */
export type FoundOrigin =
  | { readonly kind: 'backup'; readonly directory: string }
  | { readonly kind: 'server'; readonly server: CopiedServer; readonly isFollowed: boolean }
  | { readonly kind: 'archive'; readonly archive: Archive; readonly moment: Moment; readonly plan: RecoveryPlan };

/** Validates the origin and, for an archive, plans the recovery. Throws `bad-backup`, `server-uncopyable`, `archive-unusable` or `moment-unreachable`. */
export async function findOrigin(origin: Origin): Promise<FoundOrigin> {
  if (origin.kind === 'server') return { ...origin, server: await findServer(origin.endpoint) };
  if (origin.kind === 'backup') {
    await readAbout(origin.directory).catch((error: unknown) => {
      throw toBackupError(error, origin.directory);
    });
    return origin;
  }
  const { from, moment } = origin;
  return await toldAsArchive(from, async () => {
    const archive = await Archive.find(await openPlace(from));
    if (archive === null) throw new UnderstudyError('archive-unusable', { path: from, why: 'it does not contain an Understudy archive' });
    const result = await planSoon(archive, moment);
    if (!result.ok) throw new UnderstudyError('moment-unreachable', { moment: tellMoment(moment), why: tellFault(result.fault) });
    const { plan } = result;
    if (moment.kind === 'newest' && plan.endsAtGap)
      throw new UnderstudyError('moment-unreachable', { moment: tellMoment(moment), why: tellGap(plan) });
    return { kind: 'archive', archive, moment, plan };
  });
}

/** Plans the recovery. If the target is only seconds old, waits for a running cluster to archive it. */
async function planSoon(archive: Archive, moment: Moment): Promise<RecoveryResult> {
  for (const end = performance.now() + SOON_MS; ; ) {
    const result = await archive.plan(moment);
    const agoMs = moment.kind === 'time' ? Date.now() - moment.atMs : Number.POSITIVE_INFINITY;
    if (result.ok || result.fault.kind !== 'after-last' || agoMs < 0 || agoMs > 2 * SOON_MS || performance.now() > end) return result;
    await pause(LOOK_AGAIN_MS);
  }
}

/** Returns the origin's location for messages, without secrets. */
export function titleOf(origin: FoundOrigin): string {
  switch (origin.kind) {
    case 'backup':
      return origin.directory;
    case 'server':
      return origin.server.title;
    case 'archive':
      return origin.archive.place.title;
    default:
      return origin satisfies never;
  }
}

export interface RestoreContext {
  readonly progress: ProgressListener;
  /** The lowest timeline on which data restored from an archive may continue; null for any. */
  readonly timeline: number | null;
  readonly paths: CopyPaths;
  /** The SQL to run on data restored from an archive. By default, the statements that turn it into a separate cluster. */
  readonly statements?: readonly string[];
  readonly signal?: AbortSignal;
}

/** Creates the member's data directory from the origin. Returns where recovery ended for an archive, and null otherwise. Throws UnderstudyError. */
export async function restoreOrigin(spec: ServerSpec, origin: FoundOrigin, context: RestoreContext): Promise<Recovered | null> {
  const { progress, timeline, statements, signal } = context;
  if (origin.kind === 'backup') {
    await restoreBackup(spec, origin.directory).catch((error: unknown) => {
      throw toBackupError(error, origin.directory);
    });
    return null;
  }
  if (origin.kind === 'server') {
    await copyInto(spec, origin.server, { ...context, isFollowed: origin.isFollowed });
    return null;
  }
  const { archive, moment, plan } = origin;
  const message = `restoring ${tellMoment(moment)}`;
  progress({ kind: 'step', step: 'restore', state: 'begin', message });
  const onProgress = (bytesDone: number, bytesTotal: number): void =>
    progress({ kind: 'step', step: 'restore', state: 'progress', bytesDone, bytesTotal, message });
  try {
    const options = { plan, moment, timeline, onProgress, ...(statements && { statements }), ...(signal && { signal }) };
    const recovered = await toldAsArchive(archive.place.title, () => restoreMoment(spec, archive, options));
    progress({ kind: 'step', step: 'restore', state: 'done', message: `data restored: ${tellRecovered(recovered)}` });
    return recovered;
  } catch (error) {
    progress({ kind: 'step', step: 'restore', state: 'failed', message });
    throw error;
  }
}

async function toldAsArchive<T>(path: string, work: () => Promise<T>): Promise<T> {
  try {
    return await work();
  } catch (error) {
    if (error instanceof ArchiveError && error.code === 'archive-gap')
      throw new UnderstudyError('moment-unreachable', { moment: 'this moment', why: error.message }, { cause: error });
    if (error instanceof ArchiveError) throw new UnderstudyError('archive-unusable', { path, why: error.message }, { cause: error });
    throw error instanceof PostgresError ? toBackupError(error, path) : error;
  }
}

export function tellMoment(moment: Moment): string {
  switch (moment.kind) {
    case 'newest':
      return 'the newest state in the archive';
    case 'time':
      return `${momentText(moment).replace(/[.]?0*[+]00$/, '')} UTC`;
    case 'lsn':
      return `WAL position ${formatLsn(moment.lsn)}`;
    default:
      return moment satisfies never;
  }
}

const tellTime = (ms: number): string => `${new Date(ms).toISOString().replace('T', ' ').slice(0, 19)} UTC`;

function tellFault(fault: RecoveryFault): string {
  switch (fault.kind) {
    case 'empty':
      return 'the archive does not have a complete base backup yet';
    case 'before-first':
      return `the earliest possible moment is ${tellTime(fault.firstMs)} (${formatLsn(fault.firstLsn)})`;
    case 'after-last':
      return `the archive ends at ${tellTime(fault.lastMs)} (${formatLsn(fault.lastLsn)})`;
    default:
      return fault satisfies never;
  }
}

/** Describes where recovery ended, as a sentence without the final period. */
export function tellRecovered({ lastCommit, stoppedBefore }: Recovered): string {
  const last =
    lastCommit === null ? 'nothing was committed after the base backup' : `the last transaction in it was committed at ${lastCommit}`;
  if (stoppedBefore === null) return last;
  return `${last}; transaction ${stoppedBefore.transaction}, of ${stoppedBefore.committed}, is the first one that is not included`;
}
