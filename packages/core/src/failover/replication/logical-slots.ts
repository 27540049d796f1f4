// Keeps logical replication slots usable when the primary changes.
//
// - In a switchover, the old primary hands its slots over after it has shut down. This works on every version.
// - A failover relies on the copies that PostgreSQL 17 and later keeps on the replicas; see slot-maintenance.ts.
//
// https://www.postgresql.org/docs/current/logical-replication-failover.html

import {
  type ClusterState,
  formatLsn,
  isPersistentLogicalSlot,
  type MemberId,
  type MemberReport,
  type PrimaryServerReport,
  parseAnyApplicationName,
  parseLsn,
  type QuorumRule,
  type ReplicationSlot,
  type WalPosition,
} from '../../cluster/index.ts';
import type { AgentDecision, SlotAdjustments } from '../model/action.ts';
import type { AgentView } from '../model/view.ts';
import { canBecomePrimary, createDecision, getLocalMemberReport } from '../model/view-queries.ts';
import { memberSlotName } from './slots.ts';

/** The step with which the winner of an election takes over the old primary's logical slots. */
export type SlotTakeover =
  /** The winner lacks a slot, or has a copy of a slot that no longer exists. It must restart before its promotion. */
  | { readonly kind: 'restart'; readonly decision: AgentDecision }
  /** The winner can be promoted. */
  | { readonly kind: 'promote'; readonly adjustments: SlotAdjustments };

/** Decides how the elected replica, whose WAL ends at `walEnd`, takes over the slots in the state's `slotHandover`. */
export function planSlotTakeover({ self, state, local }: AgentView, walEnd: WalPosition): SlotTakeover {
  const handover = state.slotHandover;
  if (
    handover === undefined ||
    handover.from === self ||
    // The files are valid only for a server whose WAL ends with the old primary's shutdown checkpoint.
    walEnd.timeline !== handover.timeline ||
    walEnd.lsn <= parseLsn(handover.checkpointLsn)
  )
    return { kind: 'promote', adjustments: {} };
  // A former primary may be elected again before it has dropped its leftover slots. The old primary's list is
  // complete, so a slot that is not in it must not come back.
  const dropIfLeftOver = local.slots
    .filter(slot => slot.kind === 'logical' && !slot.synced && !handover.slots.some(({ name }) => name === slot.name))
    .map(({ name, restartLsn }) => ({ name, restartLsn: formatLsn(restartLsn ?? 0n) }));
  const adjustments = dropIfLeftOver.length > 0 ? { dropIfLeftOver } : {};
  if (handover.checkpointLsn === local.installedHandoverLsn) return { kind: 'promote', adjustments };
  const copies = new Map(local.slots.filter(isUsableSlotCopy).map(slot => [slot.name, slot.confirmedLsn ?? 0n]));
  if (copies.size === handover.slots.length && handover.slots.every(({ name }) => copies.has(name))) {
    const advanceSlots = handover.slots.filter(slot => copies.get(slot.name)! < parseLsn(slot.confirmedLsn));
    return { kind: 'promote', adjustments: { ...adjustments, ...(advanceSlots.length > 0 && { advanceSlots }) } };
  }
  const remove = local.slots.filter(slot => slot.synced).map(slot => slot.name);
  const names = handover.slots.map(slot => slot.name).join(', ') || 'none';
  return {
    kind: 'restart',
    decision: createDecision(
      { kind: 'replace-logical-slots', remove, handover },
      `This server is restarted before its promotion, to load the logical replication slots of ${handover.from}: ${names}.`,
    ),
  };
}

/** True for a replica's copy of a logical slot, if a consumer could continue from it after a promotion. */
export function isUsableSlotCopy(slot: ReplicationSlot): boolean {
  return slot.synced && !slot.isLost && isPersistentLogicalSlot(slot);
}

/**
 * Returns the decision to remove the copies of logical slots that PostgreSQL no longer updates, because this replica
 * does not stream directly from a primary. Such a copy would hold back VACUUM of the catalogs on every server upstream.
 */
export function removeOrphanedSlotCopies(view: AgentView): readonly AgentDecision[] {
  const server = getLocalMemberReport(view)?.server;
  if (server?.kind !== 'replica' || !server.receiver?.streaming) return [];
  const isSynchronizing =
    !view.state.standby &&
    view.state.members[view.self]?.applyDelayMs === 0 &&
    parseAnyApplicationName(server.receiver.applicationName)?.upstream === null;
  const remove = view.local.slots.filter(slot => slot.synced && !slot.temporary).map(slot => slot.name);
  if (isSynchronizing || remove.length === 0) return [];
  return [
    createDecision(
      { kind: 'replace-logical-slots', remove, handover: null },
      `${view.self} is restarted to remove its copies of logical replication slots that are no longer updated: ${remove.join(', ')}.`,
    ),
  ];
}

/**
 * With `async` durability, returns the decision to make logical consumers wait for the replicas that can be elected. A
 * consumer that was ahead of the new primary would silently skip the changes up to its old position. With `quorum`
 * durability, consumers wait for the synchronous standbys, and no decision is needed.
 *
 * Consumers do not wait for an absent replica, unless all are absent.
 */
export function reconcileAsyncStandbySlots(
  { state, local, config }: AgentView,
  rule: QuorumRule,
  server: PrimaryServerReport,
  nowMs: number,
): readonly AgentDecision[] {
  const current = local.synchronizedStandbySlots;
  if (state.durability.mode !== 'async' || server.synchronousNames !== '' || !server.logicalSlots || !current)
    return [];
  const electable = listElectableReplicas(state, rule).filter(
    id => state.members[id]?.follows === null && local.managedSlots?.includes(memberSlotName(id)),
  );
  const present = electable.filter(
    id => nowMs - (local.lastStreamedAtMs[id] ?? Number.NEGATIVE_INFINITY) <= config.replicaTimeoutMs,
  );
  const members = present.length > 0 ? present : electable;
  const slots = members.map(memberSlotName);
  if (slots.join() === current.join()) return [];
  const reason = `Make logical replication wait for ${members.join(', ') || 'no replica'}.`;
  return [createDecision({ kind: 'set-standby-slots', slots }, reason)];
}

function listElectableReplicas(state: ClusterState, rule: QuorumRule): readonly MemberId[] {
  return Object.keys(state.members)
    .filter(id => id !== rule.primary && canBecomePrimary(state.members[id]))
    .sort();
}

/** The members on which one of the primary's logical slots would be missing if they became the primary now. */
export interface LogicalSlotRisk {
  readonly name: string;
  readonly lostInSwitchoverTo: readonly MemberId[];
  readonly lostInFailoverTo: readonly MemberId[];
  /** Why a failover would lose the slot, as a sentence. Null if `lostInFailoverTo` is empty. */
  readonly failoverProblem: string | null;
}

/** Assesses each valid logical slot of the primary against every replica that can be elected. */
export function assessLogicalSlots(
  state: ClusterState,
  getReport: (id: MemberId) => MemberReport | undefined,
): readonly LogicalSlotRisk[] {
  const { rule } = state;
  const primary = rule ? getReport(rule.primary) : undefined;
  if (!rule || primary?.server.kind !== 'primary') return [];
  const replicas = listElectableReplicas(state, rule);
  const canHandOver = !primary.findings?.some(({ code }) => code === 'slot-handover-impossible');
  return (primary.server.logicalSlots ?? []).flatMap(slot => {
    const { name, restartLsn, failover } = slot;
    if (slot.isLost || restartLsn === null) return [];
    const hasCopy = (id: MemberId): boolean => {
      const server = getReport(id)?.server;
      return failover && server?.kind === 'replica' && server.syncedSlots?.includes(name) === true;
    };
    const hasWal = (id: MemberId): boolean => (getReport(id)?.oldestWalLsn ?? restartLsn + 1n) <= restartLsn;
    const lostInFailoverTo = replicas.filter(id => !hasCopy(id));
    return {
      name,
      lostInSwitchoverTo: lostInFailoverTo.filter(id => !canHandOver || !hasWal(id)),
      lostInFailoverTo,
      failoverProblem:
        lostInFailoverTo.length === 0 ? null : explainMissingCopy(state, primary, slot, lostInFailoverTo),
    };
  });
}

function explainMissingCopy(
  state: ClusterState,
  primary: MemberReport,
  slot: ReplicationSlot,
  lacking: readonly MemberId[],
): string {
  if (!canSynchronizeSlots(primary)) return 'PostgreSQL copies slots to replicas only from version 17 on.';
  if (lacking.every(id => state.members[id]?.follows !== null)) return 'A cascading replica gets no copy of a slot.';
  return !slot.failover && slot.active
    ? 'The slot was created without the failover option, which is set when its consumer reconnects through the router.'
    : 'The copy is not ready yet. It may have to wait until the consumer has read more changes.';
}

/** True if the member runs PostgreSQL 17 or later. */
export function canSynchronizeSlots({ serverVersion }: MemberReport): boolean {
  return (serverVersion ?? 0) >= 170_000;
}

/** Returns a warning for each slot that is lost if `target` becomes the primary. Null stands for any member. */
export function describeLostLogicalSlots(
  risks: readonly LogicalSlotRisk[],
  change: 'lostInSwitchoverTo' | 'lostInFailoverTo',
  target: MemberId | null,
): readonly string[] {
  return risks.flatMap(risk => {
    const members = risk[change].filter(id => target === null || id === target).join(' or ');
    if (members === '') return [];
    const cause =
      change === 'lostInFailoverTo'
        ? risk.failoverProblem
        : 'Its consumer is too far behind for a handover, unless `status` shows another cause. Let it catch up first.';
    return [`The logical slot ${risk.name} is LOST if ${members} becomes the primary. ${cause}`];
  });
}
