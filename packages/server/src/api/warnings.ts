// Builds the response of GET /load and derives warnings about resources that are running out.

import { formatBytes, type MemberId } from '@understudy/core/cluster';
import type { ServerStatistics } from '@understudy/postgres/instance';
import type { ClusterResourceUsage } from './facade.ts';
import type { ResourceUsageResponse, ResourceWarning, StatusDocument } from './types.ts';

const DAY_MS = 86_400_000;
/** The warning thresholds. They match the alert rules in docs/monitoring/alerts.yaml. */
const THRESHOLDS = {
  diskFreeFraction: 0.1,
  sessionsUsedFraction: 0.9,
  transactionMs: 3_600_000,
  transactionIdAge: 1_000_000_000,
  slotBytes: 2 * 1024 ** 3,
  certificateMs: 21 * DAY_MS,
  backupMs: 2 * DAY_MS,
  /** By default, etcd stops accepting writes at 2 GB. */
  etcdBytes: 1.6 * 1024 ** 3,
} as const;

/** Summarizes the resource usage for GET /load. */
export function buildResourceUsageResponse(
  usage: ClusterResourceUsage,
  status: StatusDocument,
  nowMs: number,
): ResourceUsageResponse {
  const { disk, members, certificates, etcd } = usage;
  return {
    warnings: findResourceWarnings(usage, status, nowMs),
    disk,
    members: [...members].map(([id, server]) => ({
      id,
      databaseBytes: server.databases.reduce((sum, { bytes }) => sum + bytes, 0),
      walBytes: server.walBytes,
      sessions: countSessions(server),
      sessionsLimit: server.sessionsLimit,
      blocked: server.blockedSessions,
      longestTransactionMs: server.longestTransactionMs,
      transactionIdAge: Math.max(0, ...server.databases.map(({ transactionIdAge }) => transactionIdAge)),
    })),
    certificates,
    etcd: etcd.map(({ name, role, databaseBytes }) => ({ name, role, databaseBytes })),
  };
}

function countSessions({ sessions }: ServerStatistics): number {
  return Object.values(sessions).reduce((sum, count) => sum + count, 0);
}

/**
 * Returns the conditions that will stop or slow down the cluster unless an operator acts. Each message includes advice.
 */
export function findResourceWarnings(
  usage: ClusterResourceUsage,
  {
    durability,
    archive,
    reads,
    settingsWarning,
    majorUpgrade: upgrade,
    refusals,
  }: Pick<StatusDocument, 'archive' | 'reads' | 'settingsWarning' | 'majorUpgrade' | 'refusals'> &
    Partial<Pick<StatusDocument, 'durability'>>,
  nowMs: number,
): readonly ResourceWarning[] {
  const { disk, members, certificates, etcd } = usage;
  const warnings: ResourceWarning[] = [];
  const warn = (code: ResourceWarning['code'], member: MemberId | null, message: string): void =>
    void warnings.push({ code, member, message });
  if (disk !== null && disk.freeBytes / disk.sizeBytes < THRESHOLDS.diskFreeFraction)
    warn('disk-fills', null, `Only ${formatBytes(disk.freeBytes)} of the disk are free. Writes stop when it is full.`);
  for (const [member, server] of members)
    for (const [code, message] of findServerWarnings(server)) warn(code, member, message);
  if (durability?.exceptions)
    warn(
      'commits-unprotected',
      null,
      `A failover can lose acknowledged commits where the default of synchronous_commit is lowered: ${durability.exceptions}. Unless that is intended, use ALTER ROLE or ALTER DATABASE with RESET synchronous_commit.`,
    );
  for (const { file, endsAtMs } of certificates) {
    if (endsAtMs - nowMs > THRESHOLDS.certificateMs) continue;
    const when = endsAtMs < nowMs ? 'has expired' : `expires in ${formatDays(endsAtMs - nowMs)}`;
    warn('certificate-ends', null, `The certificate ${file} ${when}. Without a new one, connections will be refused.`);
  }
  for (const { name, trouble, alarms, databaseBytes } of etcd) {
    if (trouble !== null)
      warn(
        'etcd-node-down',
        null,
        `The etcd node ${name} does not work: ${trouble}. Without a majority of the etcd nodes there is no failover.`,
      );
    if (alarms.length > 0 || (databaseBytes ?? 0) > THRESHOLDS.etcdBytes)
      warn(
        'etcd-fills',
        null,
        `The etcd node ${name} has ${formatBytes(databaseBytes ?? 0)} of data${alarms.map(alarm => `, alarm ${alarm}`).join('')}. Compact and defragment it.`,
      );
  }
  const backupAtMs = archive?.lastBackupAtMs ?? null;
  if (backupAtMs !== null && nowMs - backupAtMs > THRESHOLDS.backupMs)
    warn(
      'backup-old',
      null,
      `The last base backup is ${formatDays(nowMs - backupAtMs)} old. \`understudy events\` says why.`,
    );
  if (archive?.testRestoreSkipped !== undefined)
    warn(
      'test-restore-skipped',
      null,
      `The test restore could not be run: ${archive.testRestoreSkipped}. \`backups.testRestoreIn\` names another directory.`,
    );
  if (reads?.warning !== undefined) warn('replicas-unused', null, reads.warning);
  if (settingsWarning !== undefined) warn('settings-not-applied', null, settingsWarning);
  if (upgrade?.step === 'upgraded')
    warn(
      'upgrade-unconfirmed',
      null,
      `The upgrade to PostgreSQL ${upgrade.to} is not confirmed, so the data of the old version still takes disk space.${refusals?.['confirm-upgrade'] ? '' : ' `understudy cluster upgrade --confirm` deletes it.'}`,
    );
  return warnings;
}

function findServerWarnings(usage: ServerStatistics): readonly (readonly [ResourceWarning['code'], string])[] {
  const warnings: (readonly [ResourceWarning['code'], string])[] = [];
  const sessions = countSessions(usage);
  if (sessions > usage.sessionsLimit * THRESHOLDS.sessionsUsedFraction)
    warnings.push([
      'sessions-near-limit',
      `${sessions} of ${usage.sessionsLimit} connections are in use. Connect through the router, which shares them, or raise max_connections.`,
    ]);
  if (usage.longestTransactionMs > THRESHOLDS.transactionMs)
    warnings.push([
      'long-transaction',
      `A transaction has been open for ${Math.floor(usage.longestTransactionMs / 3_600_000)} h. Until it ends, VACUUM cannot remove old rows. \`understudy activity list\` shows its client, and \`understudy activity terminate ID\` ends it.`,
    ]);
  if (usage.longBlockedSessions > 0)
    warnings.push([
      'sessions-blocked',
      `${usage.longBlockedSessions === 1 ? 'A session has' : `${usage.longBlockedSessions} sessions have`} waited for a lock for more than a minute. Held by: process ${usage.blockerPids.join(', ')}. \`understudy activity list --blocking\` shows the clients, and \`understudy activity terminate ID\` ends one.`,
    ]);
  for (const { name, transactionIdAge } of usage.databases) {
    if (transactionIdAge > THRESHOLDS.transactionIdAge)
      warnings.push([
        'transaction-ids',
        `The database ${name} has used half of its transaction IDs since it was last frozen. Run VACUUM FREEZE there.`,
      ]);
  }
  for (const { name, retainedWalBytes } of usage.slots) {
    if (retainedWalBytes > THRESHOLDS.slotBytes)
      warnings.push([
        'slot-holds-wal',
        `${formatBytes(retainedWalBytes)} of WAL are kept for the replication slot ${name}. If nobody needs it, drop it.`,
      ]);
  }
  if (usage.otherSubscribers !== undefined)
    warnings.push([
      'subscriber-unprotected',
      `A subscription of pglogical or another program (replication origin ${usage.otherSubscribers.join(', ')}) may confirm changes that no replica has, and a failover would lose them. Use CREATE SUBSCRIPTION instead, or copy the data again after a failover. pg_replication_origin_drop removes an origin that nothing uses.`,
    ]);
  return warnings;
}

function formatDays(ms: number): string {
  const count = Math.floor(ms / DAY_MS);
  return count === 1 ? '1 day' : `${count} days`;
}
