// Builds the response of GET /load and derives warnings about resources that are running out.

import { formatBytes, type MemberId, pluralize } from '@understudy/core/cluster';
import { type AlarmDetails, CONDITIONS, fillPlaceholders, type WarningCode } from '@understudy/core/failover';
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

/** Returns the conditions that will stop or slow down the cluster unless an operator acts. */
export function findResourceWarnings(
  { disk, members, certificates, etcd }: ClusterResourceUsage,
  status: Partial<StatusDocument>,
  nowMs: number,
): readonly ResourceWarning[] {
  const { durability, archive, reads, settingsWarning, majorUpgrade, refusals } = status;
  const warnings: ResourceWarning[] = [];
  const warn = (code: WarningCode, details: AlarmDetails, member: MemberId | null = null): void => {
    const { title, warning } = CONDITIONS[code];
    warnings.push({ code, title, member, message: fillPlaceholders(warning, details) });
  };
  if (disk !== null && disk.freeBytes / disk.sizeBytes < THRESHOLDS.diskFreeFraction)
    warn('disk-fills', { free: formatBytes(disk.freeBytes) });
  for (const [member, server] of members) checkServer(server, (code, details) => warn(code, details, member));
  if (durability?.exceptions) warn('commits-unprotected', { exceptions: durability.exceptions });
  for (const { file, endsAtMs } of certificates) {
    const when = endsAtMs < nowMs ? 'has expired' : `expires in ${formatDays(endsAtMs - nowMs)}`;
    if (endsAtMs - nowMs <= THRESHOLDS.certificateMs) warn('certificate-expires', { file, when });
  }
  for (const { name, trouble, alarms, databaseBytes } of etcd) {
    if (trouble !== null) warn('etcd-node-down', { name, why: trouble });
    const size = formatBytes(databaseBytes ?? 0);
    if (alarms.length > 0 || (databaseBytes ?? 0) > THRESHOLDS.etcdBytes)
      warn('etcd-fills', { name, size, alarms: alarms.map(alarm => `, alarm ${alarm}`).join('') });
  }
  const lacksOwnArchiver = members.size > 0 && !members.values().some(({ hasOwnArchiver }) => hasOwnArchiver);
  if (status.isArchiveUnset && lacksOwnArchiver) warn('no-backups', {});
  const backupAgeMs = nowMs - (archive?.lastBackupAtMs ?? nowMs);
  if (backupAgeMs > THRESHOLDS.backupMs) warn('backup-old', { age: formatDays(backupAgeMs) });
  if (archive?.testRestoreSkipped !== undefined) warn('test-restore-skipped', { why: archive.testRestoreSkipped });
  if (reads?.warning !== undefined) warn('reads-on-primary', { why: reads.warning });
  if (settingsWarning !== undefined) warn('settings-not-applied', { why: settingsWarning });
  const advice = refusals?.['confirm-upgrade'] ? '' : ' `understudy cluster upgrade --confirm` deletes it.';
  if (majorUpgrade?.step === 'upgraded') warn('upgrade-unconfirmed', { to: majorUpgrade.to, advice });
  return warnings;
}

function checkServer(server: ServerStatistics, warn: (code: WarningCode, details: AlarmDetails) => void): void {
  const { sessionsLimit: limit, longestTransactionMs, longBlockedSessions: blocked, otherSubscribers } = server;
  const sessions = countSessions(server);
  if (sessions > limit * THRESHOLDS.sessionsUsedFraction) warn('sessions-near-limit', { sessions, limit });
  if (longestTransactionMs > THRESHOLDS.transactionMs)
    warn('long-transaction', { hours: Math.floor(longestTransactionMs / 3_600_000) });
  const sessionsHave = blocked === 1 ? 'A session has' : `${blocked} sessions have`;
  if (blocked > 0) warn('sessions-blocked', { sessionsHave, pids: server.blockerPids.join(', ') });
  for (const { name, transactionIdAge } of server.databases)
    if (transactionIdAge > THRESHOLDS.transactionIdAge) warn('transaction-ids', { name });
  for (const { name, retainedWalBytes } of server.slots)
    if (retainedWalBytes > THRESHOLDS.slotBytes) warn('slot-holds-wal', { name, size: formatBytes(retainedWalBytes) });
  if (otherSubscribers !== undefined) warn('subscriber-unprotected', { origins: otherSubscribers.join(', ') });
}

function formatDays(ms: number): string {
  return pluralize(Math.floor(ms / DAY_MS), 'day');
}
