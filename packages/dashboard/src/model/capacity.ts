// Summarizes the cluster's resource usage for the capacity panel.

import type { LoadResponse, MemberLoad } from '../../../server/src/api/types.ts';
import { formatBytes, formatDuration } from './format.ts';

/** A resource that can run out or expire. */
export interface ResourceUsage {
  readonly name: string;
  readonly text: string;
  /** The used fraction from 0 to 1, or null if the resource has no fixed limit. */
  readonly used: number | null;
}

/** PostgreSQL stops accepting writes shortly before this transaction ID age. */
const XID_WRAPAROUND_LIMIT = 2 ** 31;
const DAY_MS = 86_400_000;

/** Returns one entry per resource. Per-member resources show the member with the highest usage, because that member reaches the limit first. Sessions that wait for a lock are summed over all members. */
export function summarizeResources(
  { disk, members, certificates, etcd }: LoadResponse,
  nowMs: number,
): readonly ResourceUsage[] {
  const resources: ResourceUsage[] = [];
  const add = (name: string, text: string, used: number | null = null): void =>
    void resources.push({ name, text, used });
  if (disk)
    add(
      'Disk',
      `${formatBytes(disk.freeBytes)} free of ${formatBytes(disk.sizeBytes)}`,
      1 - disk.freeBytes / disk.sizeBytes,
    );
  const busiest = maxBy(members, ({ sessions, sessionsLimit }) => sessions / sessionsLimit);
  if (busiest) {
    const { id, sessions, sessionsLimit } = busiest;
    add('Connections', `${sessions} of ${sessionsLimit} on ${id}`, sessions / sessionsLimit);
  }
  const oldest = maxBy(members, ({ transactionIdAge }) => transactionIdAge);
  if (oldest) {
    const used = oldest.transactionIdAge / XID_WRAPAROUND_LIMIT;
    add('Transaction IDs', used < 0.01 ? 'less than 1 % used' : `${Math.round(used * 100)} % used`, used);
  }
  const data = maxBy(members, ({ databaseBytes }) => databaseBytes);
  const wal = maxBy(members, ({ walBytes }) => walBytes);
  if (data && wal) add('Data and WAL', `${formatBytes(data.databaseBytes)} and ${formatBytes(wal.walBytes)}`);
  const longest = maxBy(members, ({ longestTransactionMs }) => longestTransactionMs);
  const blocked = members.reduce((sum, member) => sum + member.blocked, 0);
  if (longest)
    add(
      'Longest transaction',
      longest.longestTransactionMs < 1000
        ? 'under 1 s'
        : `${formatDuration(longest.longestTransactionMs)} on ${longest.id}`,
    );
  if (longest)
    add('Waiting for a lock', blocked === 0 ? 'no session' : blocked === 1 ? '1 session' : `${blocked} sessions`);
  const first = certificates.toSorted((a, b) => a.endsAtMs - b.endsAtMs)[0];
  if (first) add('Certificates', `good for ${Math.max(0, Math.floor((first.endsAtMs - nowMs) / DAY_MS))} days`);
  if (etcd.length > 0) add('etcd', `${etcd.filter(({ role }) => role !== 'none').length} of ${etcd.length} nodes work`);
  return resources;
}

function maxBy(members: readonly MemberLoad[], measure: (member: MemberLoad) => number): MemberLoad | undefined {
  return members.toSorted((a, b) => measure(b) - measure(a))[0];
}
