// Derives the archive's entry in the cluster state and the archiver's options from the settings, and selects the
// servers that the archiver reads from.

import { randomUUID } from 'node:crypto';
import { join, resolve } from 'node:path';
import type { ArchiverOptions, ArchiverTopology, ClusterServerAddress } from '@understudy/archive';
import { Archive, ArchiveError, findOtherBackups, openArchiveStorage } from '@understudy/archive';
import type { ArchiveStatus, RetentionPolicy } from '@understudy/core/archive';
import {
  type ArchiveSpec,
  type ClusterState,
  type MemberId,
  type MemberReport,
  type MemberSpec,
  parseDuration,
  parseTimeOfDay,
  quoteForShell,
  type Settings,
  type Store,
  UnderstudyError,
} from '@understudy/core/cluster';
import type { TlsFilePaths } from '@understudy/postgres/client';
import type { PostgresProvider } from '@understudy/postgres/install';
import { type ClusterPaths, copiedBinariesDirectory } from '../cluster-dir/paths.ts';
import type { ClusterSecrets } from '../cluster-dir/secrets.ts';
import type { ServiceSettings } from '../settings/service.ts';

/** The value of `backups.to` that disables the archive, and of `backups.keyFile` that disables encryption. */
const DISABLED = 'none';
/** Stalled storage must not hold up the start of the cluster. */
const OWNER_CHECK_STALL_TIMEOUT_MS = 2000;
/** A member creates no cluster without an answer, so slow storage gets more time. */
const CREATION_STALL_TIMEOUT_MS = 15_000;

/**
 * Returns the archive's entry for the cluster state. If the settings name no archive, the stored entry is returned
 * unchanged, so that archiving continues when a later `understudy up` does not repeat the `backups.to` setting. The key
 * file is kept in the same way, also for a new location.
 */
export function resolveArchiveSpec(stored: ArchiveSpec | undefined, settings: Settings): ArchiveSpec | undefined {
  const to = resolveLocation(stored, settings);
  const keyFile = resolveKeyFile(stored, settings.backups.keyFile) ?? undefined;
  if (stored === undefined && settings.backups.to === null && keyFile === undefined) return undefined;
  if (stored?.to !== to) return { id: stored?.id ?? randomUUID(), to, ...(keyFile && { keyFile }) };
  return stored.keyFile === keyFile ? stored : { ...stored, keyFile };
}

function resolveLocation(stored: ArchiveSpec | undefined, { backups: { to } }: Settings): string | null {
  if (to === null) return stored?.to ?? null;
  return to === DISABLED ? null : to.startsWith('s3://') ? to : resolve(to);
}

/** Returns the path of the key file that is `named` by `backups.keyFile`, or else the cluster's. Null means none. */
export function resolveKeyFile(stored: ArchiveSpec | undefined, named: string | null): string | null {
  if (named === null) return stored?.keyFile ?? null;
  return named === DISABLED ? null : resolve(named);
}

/**
 * Returns this machine's key file for the archive that the cluster has now. While the members' files are changed one
 * after another to name a new, encrypted archive, their key is not meant for the present one.
 */
export function findClusterKeyFile(stored: ArchiveSpec | undefined, settings: Settings): string | null {
  const isMoving = resolveLocation(stored, settings) !== (stored?.to ?? null);
  const own = resolveKeyFile(stored, settings.backups.keyFile);
  if (!isMoving) return own;
  return stored?.keyFile === undefined ? null : (own ?? stored.keyFile);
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

/** How a cluster is installed, which decides how it is restored. */
export type ClusterForm = 'one-machine' | 'machines' | 'kubernetes';

/** Returns the form of the cluster that a member with these settings belongs to. */
export const getMemberForm = ({ statefulSets }: Pick<ServiceSettings, 'statefulSets'>): ClusterForm =>
  statefulSets ? 'kubernetes' : 'machines';

/** Returns the instruction for making a cluster from the archive at `address`, as a clause. */
export function describeHowToRestore(address: string, form: ClusterForm): string {
  const from = `--from ${quoteForShell(address)}`;
  const first = 'set `backups.to` to a new location, because a restored cluster needs an archive of its own, and';
  if (form === 'one-machine') return `${first} run \`understudy up ${from}\``;
  if (form === 'kubernetes') return `${first} install the chart with \`restore: { from: "${address}" }\``;
  return `${first} add \`restore: { from: "${address}", by: n1 }\` to each member's file, as \`understudy init ${from}\` does`;
}

export function foreignArchiveError(address: string, owner: string, form: ClusterForm): UnderstudyError {
  return new UnderstudyError('archive-foreign', { path: address, owner, how: describeHowToRestore(address, form) });
}

/**
 * Returns the name of the cluster whose archive is at this place, unless that is the given cluster. Throws
 * `archive-occupied` if the place has other backups instead, `archive-key` if the key file cannot be used for it, and
 * `archive-unusable` if the place cannot be read.
 *
 * @param systemId That of an existing cluster, by which it recognizes an archive that has lost its `archive.json`.
 */
export async function findOtherArchiveOwner(
  archive: ArchiveSpec | undefined,
  stallTimeoutMs: number = OWNER_CHECK_STALL_TIMEOUT_MS,
  systemId: string | null = null,
): Promise<string | null> {
  if (!archive?.to) return null;
  const { to: path, keyFile = null } = archive;
  const found = await openArchiveStorage(path, keyFile, { stallTimeoutMs })
    .then(async storage => (await Archive.openIfExists(storage)) ?? (archive.begun ? null : findOtherBackups(storage)))
    .catch((error: Error) => {
      const code =
        error instanceof ArchiveError && error.code.startsWith('archive-key') ? 'archive-key' : 'archive-unusable';
      throw new UnderstudyError(code, { path, why: error.message }, { cause: error });
    });
  if (typeof found === 'string')
    throw new UnderstudyError('archive-occupied', { path: path.replace(/\?.*/s, ''), tool: found });
  const isOwn = found?.owner.id === archive.id || (found?.mayBelongTo(archive.id) && found.owner.systemId === systemId);
  return found && !isOwn ? found.owner.cluster : null;
}

/**
 * Throws `archive-foreign` if {@link findOtherArchiveOwner} finds one, `archive-occupied` and `archive-key`. If the
 * place cannot be read, the check passes and returns why; the archiver reports that later too. Otherwise returns null.
 */
export async function assertArchiveNotOwnedByOtherCluster(
  archive: ArchiveSpec | undefined,
  form: ClusterForm = 'one-machine',
  systemId: string | null = null,
): Promise<string | null> {
  const owner = await findOtherArchiveOwner(archive, undefined, systemId).catch((error: UnderstudyError) => error);
  if (owner === null) return null;
  if (typeof owner === 'string') throw foreignArchiveError(archive!.to!, owner, form);
  if (owner.code !== 'archive-unusable') throw owner;
  return String(owner.details['why']);
}

/**
 * Returns why a member must not create an empty cluster with this archive, as a clause that follows "because", or null
 * if the place has no archive.
 */
export async function findObstacleToEmptyCluster(archive: ArchiveSpec, form: ClusterForm): Promise<string | null> {
  const owner = await findOtherArchiveOwner(archive, CREATION_STALL_TIMEOUT_MS).catch((error: Error) => error);
  if (owner === null) return null;
  if (owner instanceof UnderstudyError && owner.code === 'archive-occupied')
    return `${owner.message} Give \`backups.to\` a place of its own`;
  const how = describeHowToRestore(archive.to!, form);
  return typeof owner === 'string'
    ? `\`backups.to\` has the archive of the cluster ${owner}. If no member has its data any more, ${how}`
    : `\`backups.to\` may have the archive of a lost cluster. ${owner.message} For a new cluster, correct that. To restore a lost one, also ${how}`;
}

/**
 * Builds the archiver's options, or returns null if the cluster has no archive. `tls` is this machine's certificate,
 * for connecting to members on other machines.
 */
export function buildArchiverOptions(
  { archive, name }: ClusterState,
  settings: Settings,
  { secrets, provider, paths, tls, sequenceFile }: ArchiverResources,
): ArchiverOptions | null {
  if (!archive?.to) return null;
  const { backups, postgres } = settings;
  const { token: _, ...credentials } = secrets;
  return {
    location: archive.to,
    keyFile: findClusterKeyFile(archive, settings),
    archiveId: archive.id,
    isNewArchive: archive.begun !== true,
    sequenceFile,
    systemSinceMs: archive.systemSinceMs,
    clusterName: name,
    credentials,
    tls,
    ...toRetentionPolicy(backups),
    cleansUp: backups.cleanup,
    ...(backups.at !== null && { backupTime: parseTimeOfDay(backups.at)! }),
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

export function toRetentionPolicy(backups: Settings['backups']): RetentionPolicy {
  return {
    backupIntervalMs: parseDuration(backups.every)!,
    retentionMs: parseDuration(backups.keep)!,
    periodCounts: { weekly: backups.keepWeekly, monthly: backups.keepMonthly, yearly: backups.keepYearly },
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
    isPrimaryStarting:
      primary !== undefined && (!report || ['absent', 'stopped', 'starting'].includes(report.server.kind)),
    replicas: Object.values(members).filter(isUsableReplica).map(toServer),
  };
}
