// Derives the archive's entry in the cluster state and the archiver's options from the settings, and selects the
// servers that the archiver reads from.

import { randomUUID } from 'node:crypto';
import { join, resolve } from 'node:path';
import type { ArchiverOptions, ArchiverTopology, ClusterServerAddress } from '@understudy/archive';
import { Archive, openArchiveStorage } from '@understudy/archive';
import type { ArchiveStatus } from '@understudy/core/archive';
import {
  type ArchiveSpec,
  type ClusterState,
  type MemberId,
  type MemberReport,
  type MemberSpec,
  parseDuration,
  type Settings,
  type Store,
  UnderstudyError,
} from '@understudy/core/cluster';
import type { TlsFilePaths } from '@understudy/postgres/client';
import type { PostgresProvider } from '@understudy/postgres/install';
import { type ClusterPaths, copiedBinariesDirectory } from '../cluster-dir/paths.ts';
import type { ClusterSecrets } from '../cluster-dir/secrets.ts';

/** The value of `backups.to` that disables the archive. */
const ARCHIVE_DISABLED = 'none';
/** Stalled storage must not hold up the start of the cluster. */
const OWNER_CHECK_STALL_TIMEOUT_MS = 2000;

/**
 * Returns the archive's entry for the cluster state. If the settings name no archive, the stored entry is returned
 * unchanged, so that archiving continues when a later `understudy up` does not repeat the `backups.to` setting.
 */
export function resolveArchiveSpec(
  stored: ArchiveSpec | undefined,
  { backups: { to } }: Settings,
): ArchiveSpec | undefined {
  if (to === null) return stored;
  const location = to === ARCHIVE_DISABLED ? null : to.startsWith('s3://') ? to : resolve(to);
  return stored?.to === location ? stored : { id: stored?.id ?? randomUUID(), to: location };
}

/**
 * Records in the state that the archive has received data. If this fails, the caller retries on the archiver's next
 * status message.
 */
export async function markArchiveNonEmpty(store: Store, { to }: ArchiveStatus): Promise<void> {
  const { revision, state } = await store.read();
  const { archive } = state;
  if (archive?.to && !archive.begun && archive.to.startsWith(to.replace(/\/$/, '')))
    await store.compareAndSwap(revision, { ...state, archive: { ...archive, begun: true } });
}

/**
 * Throws `archive-foreign` if the archive belongs to another cluster. If the storage is unreachable, the check passes,
 * and the archiver reports the problem later.
 */
export async function assertArchiveNotOwnedByOtherCluster(archive: ArchiveSpec | undefined): Promise<void> {
  if (!archive?.to) return;
  const existingArchive = await openArchiveStorage(archive.to, { stallTimeoutMs: OWNER_CHECK_STALL_TIMEOUT_MS })
    .then(storage => Archive.openIfExists(storage))
    .catch(() => null);
  if (existingArchive && existingArchive.owner.id !== archive.id)
    throw new UnderstudyError('archive-foreign', { path: archive.to, owner: existingArchive.owner.cluster });
}

/**
 * Builds the archiver's options, or returns null if the cluster has no archive. `tls` is this machine's certificate,
 * for connecting to members on other machines.
 */
export function buildArchiverOptions(
  { archive, name }: ClusterState,
  { backups, postgres }: Settings,
  { secrets, provider, paths, tls, sequenceFile }: ArchiverResources,
): ArchiverOptions | null {
  if (!archive?.to) return null;
  const { token: _, ...credentials } = secrets;
  return {
    location: archive.to,
    archiveId: archive.id,
    isNewArchive: archive.begun !== true,
    sequenceFile,
    systemSinceMs: archive.systemSinceMs,
    clusterName: name,
    credentials,
    tls,
    backupIntervalMs: parseDuration(backups.every)!,
    retentionMs: parseDuration(backups.keep)!,
    verifyIntervalMs: parseDuration(backups.testRestoreEvery)!,
    verifyOptions: {
      // A test restore deletes its directory, so it gets one of its own.
      directory:
        backups.testRestoreIn === null
          ? paths.restoreVerification
          : join(backups.testRestoreIn, `test-restore-${archive.id.slice(0, 8)}`),
      provider:
        provider.kind === 'embedded'
          ? { kind: 'embedded', major: provider.version.major }
          : { kind: 'system', binDirectory: provider.binDirectory },
      postgresSettings: postgres,
      binaryCopyDirectory: copiedBinariesDirectory(),
    },
  };
}

interface ArchiverResources {
  readonly secrets: ClusterSecrets;
  readonly provider: PostgresProvider;
  readonly paths: ClusterPaths;
  readonly tls: TlsFilePaths | null;
  readonly sequenceFile: ArchiverOptions['sequenceFile'];
}

/**
 * Returns the servers that the archiver may read from: the primary and the streaming replicas. A newly promoted primary
 * is included only once enough synchronous standbys have flushed its promotion point (`rule.established`). Delayed
 * replicas are excluded, so that no base backup is taken from them.
 *
 * `localMember` is this machine's member, or null if all members run on this machine.
 */
export function selectServersToArchiveFrom(
  { rule, members }: ClusterState,
  reports: ReadonlyMap<MemberId, MemberReport>,
  localMember: MemberId | null,
): ArchiverTopology {
  const toServer = ({ id, host, port }: MemberSpec): ClusterServerAddress => ({
    id,
    host,
    port,
    isLocal: localMember === null || id === localMember,
  });
  const primary = rule?.established ? members[rule.primary] : undefined;
  const report = primary && reports.get(primary.id);
  const isUsableReplica = ({ id, applyDelayMs }: MemberSpec): boolean => {
    const { server, isDamaged } = reports.get(id) ?? {};
    return (
      !isDamaged &&
      id !== rule?.primary &&
      applyDelayMs === 0 &&
      server?.kind === 'replica' &&
      server.receiver?.streaming === true
    );
  };
  return {
    primary: primary ? toServer(primary) : null,
    isPrimaryStarting: primary !== undefined && (!report || report.server.kind === 'starting'),
    replicas: Object.values(members).filter(isUsableReplica).map(toServer),
  };
}
