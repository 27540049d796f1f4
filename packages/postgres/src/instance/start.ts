// Prepares a data directory for starting a postmaster as a primary or a replica, and explains failed starts.

import { join } from 'node:path';
import { PostgresError } from '@understudy/core/cluster';
import { exists, isPidInUse, writeFileAtomically } from '@understudy/os';
import { rm } from '@understudy/os/fs';
import { restoreIncludes } from '../config/file-repairs.ts';
import { reconcileHbaRules } from '../config/managed-hba.ts';
import { computeStartupArgs } from '../config/recovery-settings.ts';
import type { Upstream } from '../config/settings.ts';
import type { ServerSpec } from '../config/spec.ts';
import type { SynchronousStandbyNames } from '../config/synchronous-names.ts';
import { readControlFile } from '../formats/control-file.ts';
import { readPostmasterPidFile } from '../formats/postmaster-pid.ts';
import { convertFailoverSlotsToCopies, recordFormerPrimarySlots, removeSlotFiles } from '../formats/slot-files.ts';
import { removeUnusedTimelinePlaceholders } from '../formats/timeline-files.ts';
import { removeIncompleteFirstSegments } from '../formats/wal-reader.ts';
import { markWrongCopy } from './database-copies.ts';
import { fenceServer } from './fence.ts';
import { prepareCronDirectory } from './pg-cron.ts';
import { writeReplicationSettings } from './replication.ts';
import { reconcileSnapshotExports } from './snapshot-exports.ts';

/**
 * The role that a server starts in. A replica always starts with a synchronous_standby_names that no standby matches,
 * so that the server cannot acknowledge commits by accident after a promotion.
 */
export type ServerStartRole =
  | { readonly role: 'primary'; readonly synchronousNames: SynchronousStandbyNames }
  | { readonly role: 'replica'; readonly upstream: Upstream | null };

/**
 * How long to wait for a server's processes to exit when the server is fenced (killed). This is long enough for SIGKILL
 * to take effect on an overloaded machine, as long as its disk responds.
 */
export const FENCE_TIMEOUT_MS = 10_000;

/**
 * PostgreSQL 19 creates this slot for subscriptions with retain_dead_tuples. Only a primary advances or drops it, and
 * SQL refuses to. On a replica its xmin would stop VACUUM on the whole cluster. The next primary creates its own.
 */
const CONFLICT_DETECTION_SLOT = 'pg_conflict_detection';

/**
 * Prepares a data directory for starting a postmaster in this role. Returns additional command-line arguments for the
 * postmaster. Throws `standby-data-directory`, `data-directory-corrupt` and file system errors.
 */
export async function prepareServerStart(spec: ServerSpec, startRole: ServerStartRole): Promise<readonly string[]> {
  const { account, paths } = spec;
  const { dataDirectory } = paths;
  if (startRole.role === 'primary') await assertNotStandby(dataDirectory);
  await clearLeftoverProcessesAndPidFile(dataDirectory);
  await removeUnusedTimelinePlaceholders(dataDirectory);
  if (startRole.role === 'replica') await removeIncompleteFirstSegments(dataDirectory);
  await markWrongCopy(spec);
  await restoreIncludes(spec);
  await writeReplicationSettings(spec, {
    synchronousNames: startRole.role === 'primary' ? startRole.synchronousNames : { kind: 'blocked' },
    upstream: startRole.role === 'primary' ? null : startRole.upstream,
  });
  const cronArgs = await prepareCronDirectory(spec);
  await reconcileHbaRules(spec);
  await rm(join(dataDirectory, 'recovery.signal'), { force: true });
  if (startRole.role === 'replica' && spec.provider.version.major >= 19)
    await removeSlotFiles(dataDirectory, [CONFLICT_DETECTION_SLOT]);
  const standbySignal = join(dataDirectory, 'standby.signal');
  if (startRole.role === 'replica' && !(await exists(standbySignal))) {
    if (spec.provider.version.major >= 17) await convertFailoverSlotsToCopies(account, dataDirectory);
    await recordFormerPrimarySlots(paths);
  }
  if (startRole.role === 'replica') await writeFileAtomically(account, standbySignal, '');
  else await rm(standbySignal, { force: true });
  await reconcileSnapshotExports(spec, false);
  return [...(await computeStartupArgs(spec, startRole.role)), ...cronArgs];
}

/**
 * Throws if the directory belongs to a standby or is a base backup. Such a server may become a primary only by
 * promotion. If started as a primary, it would finish recovery without a timeline switch, and write WAL on the same
 * timeline as the real primary.
 */
async function assertNotStandby(dataDirectory: string): Promise<void> {
  const { state } = await readControlFile(dataDirectory);
  const isStandby = state === 'shut-down-in-recovery' || state === 'in-archive-recovery';
  if (isStandby || (await exists(join(dataDirectory, 'backup_label'))))
    throw new PostgresError(
      'standby-data-directory',
      `${dataDirectory} is a standby's: start it as a replica and promote it`,
    );
}

/**
 * Clears two kinds of leftovers that would block the start. PostgreSQL clears all others itself.
 *
 * 1. Children of a dead postmaster, which still hold its shared memory.
 * 2. A postmaster.pid whose PID now belongs to an unrelated process or a zombie (CreateLockFile in miscinit.c).
 *    The fence has established that the postmaster is neither in the process list nor listening.
 */
async function clearLeftoverProcessesAndPidFile(dataDirectory: string): Promise<void> {
  await fenceServer(dataDirectory, FENCE_TIMEOUT_MS);
  const file = await readPostmasterPidFile(dataDirectory);
  if (file && isPidInUse(file.pid)) await rm(join(dataDirectory, 'postmaster.pid'), { force: true });
}

/** Classifies a postmaster's exit during startup by its log tail, as `port-in-use`, `disk-full` or `start-failed`. */
export function classifyStartFailure(port: number, logTail: string): PostgresError {
  const detail = logTail;
  if (/Address already in use/.test(detail))
    return new PostgresError('port-in-use', `port ${port} is taken`, { detail });
  // shmget(2) and semget(2) fail with "No space left on device" when the kernel's limits are reached, so check for them
  // before concluding that the disk is full.
  if (/Failed system call was s(?:hm|em)get/.test(detail))
    return new PostgresError(
      'start-failed',
      'PostgreSQL did not start: the kernel has no System V shared memory or semaphores left (see `ipcs -u`)',
      { detail },
    );
  if (/No space left on device/.test(detail))
    return new PostgresError('disk-full', 'PostgreSQL did not start: the disk is full', { detail });
  return new PostgresError('start-failed', 'PostgreSQL exited during startup', { detail });
}
