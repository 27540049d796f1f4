// Summarizes the cluster's resource usage for the capacity panel.

import type { MemberResourceUsage, ResourceUsageResponse } from '../../../server/src/api/types.ts';
import { formatBytes, formatDuration } from './format.ts';

/** One row of the capacity panel: a resource that can run out or expire, with its current usage as text. */
export interface ResourceSummary {
  readonly name: string;
  readonly text: string;
  /** The used fraction that `text` states, from 0 to 1, or null if the resource has no fixed limit. */
  readonly usedFraction: number | null;
}

/** PostgreSQL stops accepting writes shortly before this transaction ID age. */
const XID_WRAPAROUND_LIMIT = 2 ** 31;
const DAY_MS = 86_400_000;

/**
 * Returns one entry per resource. For a resource that each member has separately, the entry shows the member with the
 * highest usage, because that member reaches the limit first. The number of sessions waiting for a lock is summed over
 * all members.
 */
export function summarizeResources(
  { disk, members, certificates, etcd }: ResourceUsageResponse,
  nowMs: number,
): readonly ResourceSummary[] {
  const resources: ResourceSummary[] = [];
  const add = (name: string, text: string, usedFraction: number | null = null): void =>
    void resources.push({ name, text, usedFraction });
  if (disk) {
    const usedBytes = disk.sizeBytes - disk.freeBytes;
    add('Disk', `${formatBytes(usedBytes)} of ${formatBytes(disk.sizeBytes)} used`, usedBytes / disk.sizeBytes);
  }
  const busiest = maxBy(members, ({ sessions, sessionsLimit }) => sessions / sessionsLimit);
  if (busiest) {
    const { id, sessions, sessionsLimit } = busiest;
    add('Connections', `${sessions} of ${sessionsLimit} used on ${id}`, sessions / sessionsLimit);
  }
  const oldestXidMember = maxBy(members, ({ transactionIdAge }) => transactionIdAge);
  if (oldestXidMember) {
    const used = oldestXidMember.transactionIdAge / XID_WRAPAROUND_LIMIT;
    add('Transaction IDs', used < 0.01 ? 'less than 1 % used' : `${Math.round(used * 100)} % used`, used);
  }
  const largestDataMember = maxBy(members, ({ databaseBytes }) => databaseBytes);
  const largestWalMember = maxBy(members, ({ walBytes }) => walBytes);
  if (largestDataMember && largestWalMember)
    add(
      'Data and WAL',
      `${formatBytes(largestDataMember.databaseBytes)} and ${formatBytes(largestWalMember.walBytes)}`,
    );
  const longestTransactionMember = maxBy(members, ({ longestTransactionMs }) => longestTransactionMs);
  const blockedSessions = members.reduce((sum, member) => sum + member.blocked, 0);
  if (longestTransactionMember)
    add(
      'Longest transaction',
      longestTransactionMember.longestTransactionMs < 1000
        ? 'under 1 s'
        : `${formatDuration(longestTransactionMember.longestTransactionMs)} on ${longestTransactionMember.id}`,
    );
  if (longestTransactionMember)
    add(
      'Waiting for a lock',
      blockedSessions === 0 ? 'no session' : blockedSessions === 1 ? '1 session' : `${blockedSessions} sessions`,
    );
  const firstExpiringCertificate = certificates.toSorted((a, b) => a.endsAtMs - b.endsAtMs)[0];
  if (firstExpiringCertificate)
    add(
      'Certificates',
      `good for ${Math.max(0, Math.floor((firstExpiringCertificate.endsAtMs - nowMs) / DAY_MS))} days`,
    );
  if (etcd.length > 0) add('etcd', `${etcd.filter(({ role }) => role !== 'none').length} of ${etcd.length} nodes work`);
  return resources;
}

function maxBy(
  members: readonly MemberResourceUsage[],
  measure: (member: MemberResourceUsage) => number,
): MemberResourceUsage | undefined {
  return members.toSorted((a, b) => measure(b) - measure(a))[0];
}
