// Breaks a replica's lag down by replication stage and finds the bottleneck.

import type { MemberStatus } from '../../../server/src/api/types.ts';

/** The stages that WAL goes through on its way from the primary to a replica, as in pg_stat_replication. */
const STAGES = ['sent', 'written', 'flushed', 'replayed'] as const;
export type ReplicationStageName = (typeof STAGES)[number];

/** How far a stage is behind the primary. Null means unknown. */
export interface ReplicationStageLag {
  readonly name: ReplicationStageName;
  readonly bytes: number | null;
  readonly ms: number | null;
}

/** A replica with more lag than either threshold is highlighted. */
const LAG_WARNING_BYTES = 16_777_216;
const LAG_WARNING_MS = 1000;

const LSN_TEXT = /^([0-9A-F]{1,8})\/([0-9A-F]{1,8})$/i;

/** Parses an LSN in PostgreSQL's text format. Returns null if the text is not an LSN. */
export function parseOptionalLsn(text: string | null): bigint | null {
  const match = text === null ? null : LSN_TEXT.exec(text);
  return match ? (BigInt(`0x${match[1]}`) << 32n) | BigInt(`0x${match[2]}`) : null;
}

/**
 * Returns the lag of each stage as reported by the primary. If the primary has not reported the stages, the lag is
 * computed from the replica's own receive and replay LSNs.
 */
export function computeReplicationStageLags(
  primary: MemberStatus | undefined,
  replica: MemberStatus,
): readonly ReplicationStageLag[] {
  const { lagStages } = replica;
  // The positions of an unreachable member are those of its last report.
  if (lagStages || replica.lagBytes === null)
    return STAGES.map(name => ({ name, bytes: lagStages?.[name]?.bytes ?? null, ms: lagStages?.[name]?.ms ?? null }));
  const [primaryLsn, received, replayed] = [
    parseOptionalLsn(primary?.receiveLsn ?? null),
    parseOptionalLsn(replica.receiveLsn),
    parseOptionalLsn(replica.replayLsn),
  ];
  const fromReplica = {
    sent: null,
    written: bytesBetween(primaryLsn, received),
    flushed: null,
    replayed: bytesBetween(primaryLsn, replayed),
  };
  return STAGES.map(name => ({ name, bytes: fromReplica[name], ms: null }));
}

/** Returns the stage at which the most WAL is queued, or null if the replica is not lagging. */
export function findSlowestStage(
  stages: readonly ReplicationStageLag[],
  member: MemberStatus,
): ReplicationStageName | null {
  if (!isLagging(member)) return null;
  let previousStageBytes = 0;
  let slowest: { name: ReplicationStageName; queuedBytes: number } | null = null;
  for (const { name, bytes } of stages) {
    if (bytes === null) continue;
    if (bytes - previousStageBytes > (slowest?.queuedBytes ?? 0))
      slowest = { name, queuedBytes: bytes - previousStageBytes };
    previousStageBytes = bytes;
  }
  return slowest?.name ?? null;
}

/** True if the lag exceeds a threshold. For a delayed replica, only lag beyond its configured delay counts. */
export function isLagging({ lagBytes, lagMs, applyDelayMs }: MemberStatus): boolean {
  if (applyDelayMs !== undefined) return (lagMs ?? 0) > applyDelayMs + LAG_WARNING_MS;
  return (lagBytes ?? 0) > LAG_WARNING_BYTES || (lagMs ?? 0) > LAG_WARNING_MS;
}

function bytesBetween(laterLsn: bigint | null, earlierLsn: bigint | null): number | null {
  if (laterLsn === null || earlierLsn === null) return null;
  return laterLsn > earlierLsn ? Number(laterLsn - earlierLsn) : 0;
}
