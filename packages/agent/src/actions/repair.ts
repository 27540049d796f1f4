// Repairs a member whose data has diverged from its upstream server, by a rewind or a new clone.
//
// A former primary may have WAL past the point where the new timeline forked. The agent first saves that WAL and
// reports its range, so that no WAL is discarded silently (guarantee G7 in ARCHITECTURE.md). Then the agent tries a
// rewind, and clones the member again if a rewind is not possible. The old data directory is kept as
// `<dataDirectory>.replaced` until the clone is complete.

import {
  describeDivergedCommits,
  formatBytes,
  formatErrorWithDetail,
  formatLsn,
  type Lsn,
  type MemberOperation,
  PostgresError,
  type SourceConnectionSpec,
  UnderstudyError,
} from '@understudy/core/cluster';
import { type AgentAction, memberSlotName } from '@understudy/core/failover';
import { errnoOf, exists, freeBytesAt, succeeds } from '@understudy/os';
import { rename, rm, stat } from '@understudy/os/fs';
import {
  cloneFromRepository,
  cloneServer,
  findDivergedWalRange,
  findLostChange,
  findSequenceOverrun,
  rewindServer,
  saveDivergedWalFiles,
  saveWalLocation,
} from '@understudy/postgres/datadir';
import { listLinkedTablespaces, moveTablespacesAside, removeReplacedTablespaces } from '@understudy/postgres/instance';
import type { ActionContext } from './context.ts';

/** Saved diverged WAL may take this share of the free disk space. Above that, an operator must intervene. */
const MAX_DIVERGED_WAL_DISK_SHARE = 3 / 4;
const STOP_TIMEOUT_MS = 10_000;
/** The errors that show that a rewind cannot work with this data. After any other error the rewind is tried again. */
const NOT_REWINDABLE_ERRORS: ReadonlySet<string | null> = new Set([
  'rewind-impossible',
  'rewind-failed',
  'data-directory-corrupt',
  'ENOENT',
]);

type ProgressCallback = (operation: MemberOperation) => void;
/** A sentence that says why the member needs a repair. */
type Reason = { readonly reason: string };
type CloneAction = Extract<AgentAction, { kind: 'clone' }> & Reason;
type CloneUpstream = Pick<CloneAction, 'from' | 'host' | 'port' | 'symptom'> & Reason;
/** Multiplies the timeouts of a rewind. */
type TimeoutFactor = { readonly timeoutFactor: number };
type RejoinAction = Extract<AgentAction, { kind: 'rejoin' }> & Reason & TimeoutFactor;

/**
 * Replaces the member's data with a clone of the member `action.from`, or with a restored backup if the repository has
 * a usable one. Diverged WAL is saved first (guarantee G7), and the old data is kept until the clone is complete.
 */
export async function replaceDataWithClone(
  context: ActionContext,
  action: CloneAction,
  signal: AbortSignal,
  onProgress: ProgressCallback,
): Promise<void> {
  const { server } = context;
  if (server.pid !== null) await server.stop(STOP_TIMEOUT_MS);
  // A missing data directory or an unreadable timeline must not prevent the clone.
  const divergedRange =
    action.primaryTimeline === undefined
      ? null
      : await findDivergedWalRange(server.spec.paths.dataDirectory, action.primaryTimeline).catch(() => null);
  if (divergedRange !== null)
    await saveDivergedWal(context, { fromLsn: divergedRange.fromLsn, primary: action.from }, divergedRange.endLsn);
  await moveDataDirectoryAside(context, action.symptom);
  await runClone(context, action, signal, onProgress);
}

/**
 * In a standby cluster, rewinds or clones this member so that it can stream from the source cluster, which is the
 * external cluster being replicated. If `forkLsn` is set, the diverged WAL is saved first and a rewind may be tried.
 * Otherwise the member is always cloned. The old data is kept until the clone is complete.
 */
export async function resyncFromSourceCluster(
  context: ActionContext,
  {
    host,
    port,
    source,
    slot,
    forkLsn,
    reason,
    symptom,
    timeoutFactor,
  }: Extract<AgentAction, { kind: 'copy-source' }> & Reason & TimeoutFactor,
  signal: AbortSignal,
  onProgress: ProgressCallback,
): Promise<void> {
  const { server, monitor } = context;
  const upstream: CloneUpstream = { from: 'the source cluster', host, port, reason, ...(symptom && { symptom }) };
  // Take the end of WAL from the monitor's report, which is available even if the replica accepts no connections and
  // cannot be queried.
  const serverReport = monitor.report();
  if (forkLsn !== null) {
    await requireNoWriteSinceDemotion(context, forkLsn);
    const endLsn = serverReport?.kind === 'replica' ? (serverReport.walEnd?.lsn ?? null) : null;
    if (server.pid !== null) await server.stop(STOP_TIMEOUT_MS);
    await saveDivergedWal(context, { fromLsn: forkLsn, primary: upstream.from }, endLsn);
    // A rewind connects as a superuser. The agent knows the superuser's password only if the source cluster accepts the
    // same credentials as this cluster's members.
    const hasSameCredentials =
      source.user === null && source.tls === null && server.spec.credentials.source === undefined;
    if (
      hasSameCredentials &&
      symptom === undefined &&
      (await tryRewind(context, upstream, { slotName: slot, timeoutFactor, signal }))
    )
      return;
  }
  await moveDataDirectoryAside(context, symptom);
  await runClone(context, upstream, signal, onProgress, { upstream: source, slot });
}

/**
 * Moves the data directory out of the way, so that the finished clone can be renamed to the original path. `symptom` is
 * the fault that the clone is meant to remove, if there is one.
 */
async function moveDataDirectoryAside(context: ActionContext, symptom?: string): Promise<void> {
  const { server } = context;
  const { paths } = server.spec;
  if (server.pid !== null) await server.stop(STOP_TIMEOUT_MS);
  // An agent cannot attach to a server whose directory was emptied, and so does not know its PID.
  await server.fence();
  const { missingLocation } = await saveWalLocation(paths);
  if (missingLocation !== null)
    context.emit(
      'decision',
      `pg_wal of ${context.member} was a link to ${missingLocation}, which no longer exists. The new copy has its WAL in its data directory.`,
    );
  if (await exists(paths.dataDirectory)) {
    await removeReplacedData(context);
    await moveTablespacesAside(paths, context.isOnlyMemberOnHost());
    await rename(paths.dataDirectory, replacedDirectory(context));
  }
  await context.dataFaults.recordDiscardedData(symptom);
}

async function removeReplacedData(context: ActionContext): Promise<void> {
  const replaced = replacedDirectory(context);
  await removeReplacedTablespaces(context.server.spec.paths, replaced, context.isOnlyMemberOnHost());
  await rm(replaced, { recursive: true, force: true });
}

/** The reason quotes the symptom, which can name a damaged table. */
const toEventInputs = ({ symptom }: CloneUpstream): Record<string, boolean> => (symptom ? { namesObjects: true } : {});

async function runClone(
  context: ActionContext,
  upstream: CloneUpstream,
  signal: AbortSignal,
  onProgress: ProgressCallback,
  sourceCluster: { readonly upstream: SourceConnectionSpec; readonly slot: string } | null = null,
): Promise<void> {
  const { server, member, emit } = context;
  if (sourceCluster === null && (await tryCloneFromRepository(context, upstream, signal))) return;
  emit(
    'clone-started',
    `${member} is being built as a replica, from a base backup of ${upstream.from}. ${upstream.reason}`,
    toEventInputs(upstream),
  );
  const { bytes, files } = await cloneServer(server.spec, {
    source: { host: upstream.host, port: upstream.port },
    ...(sourceCluster ? { standbyOf: sourceCluster.upstream } : {}),
    systemId: context.systemId(),
    slotName: sourceCluster?.slot ?? memberSlotName(member),
    onProgress: progress => onProgress({ kind: 'cloning', ...progress }),
    signal,
  }).catch(async (error: unknown) => {
    if (error instanceof PostgresError && error.code === 'disk-full')
      await removeOldDataAfterDiskFull(context, upstream);
    throw error;
  });
  await removeReplacedData(context);
  emit(
    'clone-finished',
    `${member} has a complete base backup of ${upstream.from} (${formatBytes(bytes)}), and starts from it.`,
    { bytes, files },
  );
}

/**
 * Tries to clone from the backup repository. Returns false if no repository is configured or the restore failed. The
 * caller must then copy the data from the upstream server.
 */
async function tryCloneFromRepository(
  context: ActionContext,
  upstream: CloneUpstream,
  signal: AbortSignal,
): Promise<boolean> {
  const { server, member, emit } = context;
  const { fetchBackup, fetchWal } = context.repository;
  if (fetchBackup === null || fetchWal === null) return false;
  emit(
    'clone-started',
    `${member} is being built as a replica, from the backup repository. ${upstream.reason}`,
    toEventInputs(upstream),
  );
  try {
    await cloneFromRepository(server.spec, {
      repository: { fetchBackup, fetchWal },
      source: upstream,
      slotName: memberSlotName(member),
      signal,
    });
  } catch (error) {
    if (signal.aborted) throw error;
    emit(
      'decision',
      `${member} cannot use the repository, and copies ${upstream.from} instead: ${formatErrorWithDetail(error as Error)}.`,
    );
    return false;
  }
  await removeReplacedData(context);
  emit('clone-finished', `${member} was restored from the repository, and has caught up with ${upstream.from}.`);
  return true;
}

/**
 * Repairs a member whose WAL continues past the point where the new timeline forked. Saves the diverged WAL and reports
 * its range. Then rewinds the member if that is safe, and clones it otherwise. The old data directory is kept until the
 * clone is complete.
 */
export async function rewindOrClone(
  context: ActionContext,
  action: RejoinAction,
  signal: AbortSignal,
  onProgress: ProgressCallback,
): Promise<void> {
  const { server } = context;
  const upstream: CloneUpstream = { from: action.primary, host: action.host, port: action.port, reason: action.reason };
  await requireNoWriteSinceDemotion(context, action.fromLsn);
  if (server.pid !== null) await server.stop(STOP_TIMEOUT_MS);
  await saveDivergedWal(context, action, action.walEndLsn);
  const options = { slotName: memberSlotName(context.member), timeoutFactor: action.timeoutFactor, signal };
  if (await tryRewind(context, upstream, options)) return;
  // The data directory may already have been moved aside by an interrupted rewind. This call then does nothing.
  await moveDataDirectoryAside(context);
  await runClone(context, upstream, signal, onProgress);
}

/**
 * Throws if a demotion gave up the WAL from `forkLsn` on because it changed no data, and now it does. The primary took
 * writes for a moment after that check.
 */
async function requireNoWriteSinceDemotion(
  { server, monitor, clusterState }: ActionContext,
  forkLsn: Lsn,
): Promise<void> {
  const demotion = clusterState()?.standby?.demotion;
  if (demotion?.forkLsn !== formatLsn(forkLsn) || demotion.isLossAccepted) return;
  const report = monitor.report();
  if (report?.kind !== 'replica') throw new PostgresError('not-running', 'the end of its WAL is not known');
  const { paths, provider } = server.spec;
  const end = { ...report, lsn: report.replayLsn ?? forkLsn };
  const why = await findLostChange(paths.dataDirectory, provider.version.major, end, forkLsn);
  if (why === null) return;
  const { message, action } = new UnderstudyError('demotion-loses-data', { why });
  throw new Error(`${message} ${action}`);
}

async function saveDivergedWal(
  { server, member, emit, log, clusterState }: ActionContext,
  action: Pick<RejoinAction, 'fromLsn' | 'primary'>,
  endLsn: Lsn | null,
): Promise<void> {
  const savedWal = await saveDivergedWalFiles(server.spec, {
    forkLsn: action.fromLsn,
    name: `fork-${formatLsn(action.fromLsn).replace('/', '-')}`,
    maxBytes: Math.floor((await freeBytesAt(server.spec.paths.memberDirectory)) * MAX_DIVERGED_WAL_DISK_SHARE),
  });
  const from = formatLsn(savedWal.fromLsn);
  const to = formatLsn(endLsn ?? savedWal.toLsn);
  const lostBytes = endLsn !== null && endLsn > savedWal.fromLsn ? Number(endLsn - savedWal.fromLsn) : null;
  emit(
    'wal-archived',
    `${member} has WAL that ${action.primary} never received (${from} to ${to}). Those changes are not part of the database. ${describeDivergedCommits(clusterState(), savedWal.timeline)} Before ${member} rejoins as a replica, the WAL was saved for inspection in ${savedWal.directory}.`,
    {
      from,
      to,
      bytes: lostBytes,
      timeline: savedWal.timeline,
    },
  );
  const overrun = await findSequenceOverrun(server.spec, savedWal).catch((error: Error) =>
    log(`the records of sequences in the diverged WAL could not be counted: ${error.message}`),
  );
  if (overrun)
    emit(
      'sequences-not-advanced',
      `${member} had written ${overrun.records} WAL records of one sequence that ${action.primary} never received, as a bulk insert does. A failover skips the values of ${overrun.skipped}, so that sequence may repeat values. pg_waldump --rmgr=Sequence shows the records in ${savedWal.directory}.`,
    );
}

/** Tries to rewind the member. Returns false if a new clone is needed instead. */
async function tryRewind(
  context: ActionContext,
  upstream: CloneUpstream,
  options: TimeoutFactor & { readonly slotName: string; readonly signal: AbortSignal },
): Promise<boolean> {
  const { server, member, emit } = context;
  // Do not rewind a member with tablespaces if it shares its machine. Replaying CREATE TABLESPACE could point the
  // tablespace link at the upstream server's files.
  if (!context.isOnlyMemberOnHost() && (await listLinkedTablespaces(server.spec.paths.dataDirectory)).length > 0)
    return false;
  try {
    const bytes = await rewindServer(server.spec, { source: upstream, ...options });
    emit(
      'rewind-finished',
      `${member} was rewound, as by pg_rewind, to where its timeline diverged from that of ${upstream.from}. It rejoins as a replica.`,
      { bytes },
    );
    return true;
  } catch (error) {
    if (options.signal.aborted || !NOT_REWINDABLE_ERRORS.has(errnoOf(error))) throw error;
    emit('decision', `${member} cannot be rewound, and is copied again: ${(error as Error).message}.`);
    return false;
  }
}

/**
 * Removes the old data directory after a clone ran out of disk space, since every further attempt would fail in the
 * same way. The old data was kept only as a precaution: the current primary has the authoritative data, and the
 * diverged WAL has been saved.
 */
async function removeOldDataAfterDiskFull(context: ActionContext, upstream: CloneUpstream): Promise<void> {
  const replaced = replacedDirectory(context);
  const hasOldData = await succeeds(stat(replaced));
  if (!hasOldData) return;
  await removeReplacedData(context);
  context.emit(
    'decision',
    `The old data of ${context.member} was removed, because there was not enough space to keep it next to a copy of ${upstream.from}.`,
  );
}

function replacedDirectory({ server }: ActionContext): string {
  return `${server.spec.paths.dataDirectory}.replaced`;
}

/** Returns the system identifier, or throws `clone-failed` if the cluster has none yet. */
export function requireSystemId(systemId: string | null): string {
  if (systemId === null) throw new PostgresError('clone-failed', 'the cluster has no system identifier yet');
  return systemId;
}
