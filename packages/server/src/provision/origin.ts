// The origin of a new cluster's data: a running server or an archive. Validates the origin first, and then
// creates the first member's data directory from it.

import { dirname } from 'node:path';
import {
  Archive,
  ArchiveError,
  estimateRestoreBytes,
  findRecordOfPlan,
  formatWalGapError,
  openArchiveStorage,
  type RecoveryStopPoint,
  type RestorePurpose,
  restoreToPointInTime,
  TURNED_OFF_NOTES,
} from '@understudy/archive';
import {
  describeIncrementalRisk,
  formatRecoveryTargetTime,
  type RecoveryPlan,
  type RecoveryPlanError,
  type RecoveryPlanResult,
  type RecoverySource,
  type RecoveryTarget,
  roundUpToSecond,
} from '@understudy/core/archive';
import { type CopyProgress, formatLsn, PostgresError, UnderstudyError } from '@understudy/core/cluster';
import type { TransactionRecord } from '@understudy/core/wal';
import { sleep } from '@understudy/os';
import type { Endpoint } from '@understudy/postgres/client';
import type { ServerSpec } from '@understudy/postgres/config';
import { requireDiskSpace } from '../cluster-dir/directory.ts';
import { toBackupError } from '../cluster-dir/user-errors.ts';
import { type ImportChoices, type ImportPlan, type ImportSource, inspectImportSource } from './import-checks.ts';
import { type ImportContext, importExternalServer } from './import-server.ts';
import { listConfigurationWarnings, NOT_RESTORED_NOTE } from './restored-configuration.ts';

/**
 * How long to wait for recent WAL to be archived. A running cluster archives its WAL within this time, even when it is
 * idle.
 */
const ARCHIVE_WAIT_MS = 15_000;
const POLL_INTERVAL_MS = 500;
const PROGRESS_INTERVAL_MS = 5000;

/** Where a new cluster's initial data comes from. */
export type DataOrigin =
  /** A running external server. */
  | (ImportChoices & { readonly kind: 'server'; readonly endpoint: Endpoint })
  /** A recovery target in an archive. `from` is the archive's location: a directory or `s3://bucket/prefix`. */
  | {
      readonly kind: 'archive';
      readonly from: string;
      /** The path of the key file, or null if the archive is plain. */
      readonly keyFile: string | null;
      readonly target: RecoveryTarget;
      /** The base backup to start from. The default is the newest one that works. */
      readonly backupId?: string | undefined;
      readonly purpose?: RestorePurpose;
    };

/** An origin that has been validated, before anything is created. */
export type ResolvedDataOrigin =
  /** `importPlan` is added once the binaries are known, which depend on the server's version. */
  | (ImportChoices & { readonly kind: 'server'; readonly server: ImportSource; readonly importPlan?: ImportPlan })
  | {
      readonly kind: 'archive';
      readonly archive: Archive;
      readonly target: RecoveryTarget;
      readonly plan: RecoveryPlan;
      readonly purpose: RestorePurpose;
      /** The major version of PostgreSQL that wrote the base backup. */
      readonly major: number | null;
      /** True if a major upgrade, or its rollback, came after the target. */
      readonly precedesUpgrade: boolean;
      /** The name of the superuser in the base backup, unless it is the default. */
      readonly superuserRole: string | undefined;
    };

/**
 * Validates the origin and, for an archive, plans the recovery. Throws `server-uncopyable`, `archive-unusable` or
 * `moment-unreachable`.
 */
export async function resolveDataOrigin(origin: DataOrigin): Promise<ResolvedDataOrigin> {
  if (origin.kind === 'server') return { ...origin, server: await inspectImportSource(origin.endpoint) };
  const { from, target, purpose = { kind: 'new-cluster' } } = origin;
  return await translateArchiveErrors(from, async () => {
    const atMs = 'atMs' in target ? target.atMs : undefined;
    const storage = await openArchiveStorage(from, origin.keyFile);
    const archive = await Archive.openIfExists(storage, atMs);
    if (archive === null)
      throw new UnderstudyError('archive-unusable', { path: from, why: 'it does not contain an Understudy archive' });
    const result = await planRecoveryWaitingForWal(archive, target, origin.backupId);
    if (!result.ok)
      throw new UnderstudyError('moment-unreachable', {
        moment: describeRecoveryTarget(target),
        why: (await findTroubleOfPlan(archive, result.error)) ?? describePlanError(result.error),
      });
    const { plan } = result;
    if (target.kind === 'newest' && plan.endsAtGap)
      throw new UnderstudyError('moment-unreachable', {
        moment: describeRecoveryTarget(target),
        why: formatWalGapError(plan),
      });
    const backup = await findRecordOfPlan(archive, plan);
    return {
      kind: 'archive',
      archive,
      target,
      plan,
      purpose,
      major: backup ? Number.parseInt(backup.serverVersion, 10) : null,
      precedesUpgrade: (await Archive.openIfExists(storage))?.owner.systemId !== archive.owner.systemId,
      superuserRole: backup?.superuserRole,
    };
  });
}

/** A plan knows nothing of a backup whose record cannot be read. Returns the trouble of one that it may lack. */
async function findTroubleOfPlan(archive: Archive, error: RecoveryPlanError): Promise<string | undefined> {
  if (error.kind !== 'empty' && !('id' in error)) return undefined;
  const { entries, listing } = await archive.readInventory();
  const usable = entries.findLast(({ trouble }) => trouble === null);
  if (listing.position === null && usable)
    return `position.json is missing or damaged, so only a backup's own moment can be restored: give ${usable.id} as the time`;
  const isMeant = (id: string): boolean => error.kind === 'empty' || id === error.id;
  return entries.findLast(({ id, backup, trouble }) => !backup && trouble?.state !== 'unfinished' && isMeant(id))
    ?.trouble?.why;
}

/**
 * Plans the recovery. If the target is only seconds old and lies beyond the end of the archive, waits for the running
 * cluster to archive the missing WAL.
 */
async function planRecoveryWaitingForWal(
  archive: Archive,
  target: RecoveryTarget,
  backupId: string | undefined,
): Promise<RecoveryPlanResult> {
  for (const deadlineAtMs = performance.now() + ARCHIVE_WAIT_MS; ;) {
    const result = await archive.planRecovery(target, backupId);
    const targetAgeMs = target.kind === 'time' ? Date.now() - target.atMs : Number.POSITIVE_INFINITY;
    if (
      result.ok ||
      result.error.kind !== 'after-last' ||
      targetAgeMs < 0 ||
      targetAgeMs > 2 * ARCHIVE_WAIT_MS ||
      performance.now() > deadlineAtMs
    )
      return result;
    await sleep(POLL_INTERVAL_MS);
  }
}

/** Returns the origin's location for messages, without secrets. */
export function formatDataOrigin(origin: ResolvedDataOrigin): string {
  switch (origin.kind) {
    case 'server':
      return origin.server.displayAddress;
    case 'archive':
      return origin.archive.storage.displayName;
    default:
      return origin satisfies never;
  }
}

export interface RestoreContext extends ImportContext {
  /** The lowest timeline ID that the server may be promoted to after a restore from an archive. Null means no limit. */
  readonly minTimeline: number | null;
  /** Gets the access rules for the copy of a server. Those of an archive are part of the result. */
  readonly onImportedRules?: (text: string | null) => void;
}

/**
 * Creates the member's data directory from the origin. If the origin is an archive, returns the point at which recovery
 * ended; otherwise returns null. Throws UnderstudyError.
 */
export async function restoreFromOrigin(
  spec: ServerSpec,
  origin: ResolvedDataOrigin,
  context: RestoreContext,
): Promise<RecoveryStopPoint | null> {
  const { progress, minTimeline, signal } = context;
  if (origin.kind === 'server') {
    const rules = await importExternalServer(spec, origin.server, origin.importPlan!, { ...context, ...origin });
    context.onImportedRules?.(rules);
    return null;
  }
  const { archive, target, plan, purpose } = origin;
  const message = `restoring ${describeRecoveryTarget(target)}`;
  progress({ kind: 'step', step: 'restore', state: 'begin', message });
  let bytes = {};
  const report = (): void => progress({ kind: 'step', step: 'restore', state: 'progress', ...bytes, message });
  const onProgress = (progress: CopyProgress): void => {
    bytes = progress;
    report();
  };
  const beforeFallback = async (source: RecoverySource): Promise<void> =>
    requireDiskSpace(dirname(spec.paths.memberDirectory), 1, await estimateRestoreBytes(archive, source));
  // `up --detach` gives up on a silent supervisor. Downloads and replay have their own timeouts, which follow progress.
  const timer = setInterval(report, PROGRESS_INTERVAL_MS);
  try {
    const options = {
      plan,
      recoveryTarget: target,
      minTimeline,
      onProgress,
      beforeFallback,
      purpose,
      ...(signal && { signal }),
    };
    const recovered = await translateArchiveErrors(archive.storage.displayName, () =>
      restoreToPointInTime(spec, archive, options),
    );
    progress({
      kind: 'step',
      step: 'restore',
      state: 'done',
      message: `data restored: ${describeRecoveredData(recovered)}; ${TURNED_OFF_NOTES[purpose.kind]}`,
    });
    if (recovered.configuration) {
      const step = { kind: 'step', step: 'restore' } as const;
      const warnings = listConfigurationWarnings(recovered.configuration);
      const restored = warnings.length === 0 ? 'the access rules and settings are those of that moment; ' : '';
      progress({ ...step, state: 'done', message: `${restored}${NOT_RESTORED_NOTE}` });
      for (const message of warnings) progress({ ...step, state: 'warning', message });
    }
    return recovered;
  } catch (error) {
    progress({ kind: 'step', step: 'restore', state: 'failed', message });
    throw error;
  } finally {
    clearInterval(timer);
  }
}

/** Converts the errors of `work` on the archive at `path` into UnderstudyErrors. */
export async function translateArchiveErrors<T>(path: string, work: () => Promise<T>): Promise<T> {
  try {
    return await work();
  } catch (error) {
    if (error instanceof ArchiveError && error.code === 'archive-gap')
      throw new UnderstudyError(
        'moment-unreachable',
        { moment: 'this recovery target', why: error.message },
        { cause: error },
      );
    if (error instanceof ArchiveError && error.code === 'archive-diverged')
      throw new UnderstudyError('archive-refused', { path, why: error.message }, { cause: error });
    if (error instanceof ArchiveError) {
      const code = error.code.startsWith('archive-key') ? 'archive-key' : 'archive-unusable';
      throw new UnderstudyError(code, { path, why: error.message }, { cause: error });
    }
    throw error instanceof PostgresError ? toBackupError(error, path) : error;
  }
}

export function describeRecoveryTarget(target: RecoveryTarget): string {
  switch (target.kind) {
    case 'newest':
      return 'the newest state in the archive';
    case 'time':
      return `${formatRecoveryTargetTime(target).replace(/[.]?0*[+]00$/, '')} UTC`;
    case 'lsn':
      return `WAL position ${formatLsn(target.lsn)}`;
    case 'backup':
      return `the end of the base backup ${target.id}`;
    default:
      return target satisfies never;
  }
}

const formatUtcTime = (ms: number): string => `${new Date(ms).toISOString().replace('T', ' ').slice(0, 19)} UTC`;

function describePlanError(error: RecoveryPlanError): string {
  switch (error.kind) {
    case 'empty':
      return 'the archive does not have a complete base backup yet';
    case 'backup-unsuitable':
      return `the archive has no base backup ${error.id} that leads there; the choices are: ${error.suitableIds.join(', ') || 'none'}. To restore a backup's own moment, give its ID as the time`;
    case 'backup-missing':
      return error.lacksWal ? 'its WAL is missing in the archive' : 'the archive has no such backup';
    case 'restore-untimed':
      return `it may lie before or after the restore that began timeline ${error.timeline}, whose record in set-back/ cannot be read; name a moment after the next base backup`;
    case 'before-first':
      return `the earliest possible moment is ${formatUtcTime(roundUpToSecond(error.firstMs))} (${formatLsn(error.firstLsn)})${error.hasOlderBackups ? ', apart from the older backups in `understudy backup list`, whose ID can be given as the time' : ''}`;
    case 'after-last':
      return `the archive ends at ${formatUtcTime(error.lastMs)} (${formatLsn(error.lastLsn)})`;
    default:
      return error satisfies never;
  }
}

/**
 * Describes the last transaction that recovery replayed and, if known, the first that it left out. The result is a
 * sentence without the final period.
 */
export function describeRecoveredData(recovered: RecoveryStopPoint): string {
  const { lastCommit, stoppedBefore } = recovered;
  return [
    lastCommit === null
      ? 'nothing was committed after the base backup'
      : `the last transaction in it was committed at ${lastCommit}`,
    ...(stoppedBefore ? [`${describeTransaction(stoppedBefore)}, is the first one that is not included`] : []),
    ...listRestoreWarnings(recovered),
  ].join('; ');
}

export function describeTransaction({ xid, atMs, microseconds }: TransactionRecord): string {
  const time = formatRecoveryTargetTime({ kind: 'time', atMs, microseconds });
  return `${xid === null ? 'a prepared transaction' : `transaction ${xid}`}, of ${time}`;
}

/** Returns what the user must know before relying on the restored data, as sentences without the final period. */
export function listRestoreWarnings({
  invalidDatabases,
  backupFailures,
  backupId,
  isIncremental,
  clockStep,
  lsn,
}: RecoveryStopPoint): readonly string[] {
  const warnings = invalidDatabases.map(describeInvalidDatabase);
  if (backupFailures.length > 0)
    warnings.push(`THE OLDER BASE BACKUP ${backupId} WAS USED, because ${backupFailures.join('; ')}`);
  if (isIncremental) warnings.push(`CHECK THE DATA, because ${describeIncrementalRisk(backupId)}`);
  if (clockStep !== null)
    warnings.push(
      `THE CLOCK WAS WRONG, and went back from ${formatUtcTime(clockStep.fromMs)} to ${formatUtcTime(clockStep.toMs)}: check the data, which ends at ${formatLsn(lsn)}, and name a WAL position or \`latest\` if commits with a wrong time are missing`,
    );
  return warnings;
}

export const describeOmittedSettings = (reasons: readonly string[]): string =>
  `settings that this version of PostgreSQL lacks are left out (${reasons.join('; ')})`;

function describeInvalidDatabase(name: string): string {
  return `DATABASE ${name} CANNOT BE OPENED, because DROP DATABASE had already begun on it: choose an earlier moment if you need it`;
}
