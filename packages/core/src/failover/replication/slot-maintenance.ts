// Plans the background work on a server's replication slots: releasing what an unused slot holds back, dropping the
// slots of a former primary, and helping PostgreSQL to copy logical slots to the replicas. No election depends on this
// work, so the agent runs it beside `decideNextActions`.

import {
  isPersistentLogicalSlot,
  type Lsn,
  parseAnyApplicationName,
  type QuorumRule,
  type ReplicaServerReport,
  type ReplicationSlot,
  standbyClusterSlotName,
} from '../../cluster/index.ts';
import type { AgentView } from '../model/view.ts';
import {
  getActivePrimary,
  getLocalMemberReport,
  getMemberReport,
  isElectionInProgress,
} from '../model/view-queries.ts';
import { canSynchronizeSlots, isUsableSlotCopy } from './logical-slots.ts';
import { isManagedSlotName, memberSlotName } from './slots.ts';

/**
 * A former primary keeps another program's physical slot for this long, because the program may be configured with the
 * address of this server and reconnect to it.
 */
const FOREIGN_PHYSICAL_SLOT_GRACE_MS = 60_000;

export type SlotMaintenanceStep =
  /** Clear the xmin of an inactive physical slot, and set or clear its catalog_xmin. The slot keeps its WAL. */
  | { readonly kind: 'set-horizon'; readonly slot: string; readonly catalogXmin: number | null }
  /** Turn on the failover option of an inactive logical slot. */
  | { readonly kind: 'enable-failover'; readonly slot: string }
  | { readonly kind: 'drop'; readonly slot: string }
  /** Write a record of the running transactions to the WAL (pg_log_standby_snapshot). */
  | { readonly kind: 'log-running-transactions' }
  /** Make the slot sync worker run now. It sleeps for up to 30 s between runs. */
  | { readonly kind: 'wake-sync-worker' }
  /** Terminate the slot sync worker, which discards its temporary copies. The postmaster starts it again. */
  | { readonly kind: 'restart-sync-worker' };

/** The facts that the agent remembers about its server's slots. */
export interface SlotHistory {
  /** How long each inactive slot has been seen inactive, in milliseconds. It is 0 when first seen. */
  readonly idleMs: ReadonlyMap<string, number>;
  /** The confirmed_flush_lsn that each slot had in the previous run. */
  readonly previousConfirmedLsns: ReadonlyMap<string, Lsn | null>;
  /** The restart_lsn that each slot had when this server stopped being the primary. */
  readonly formerPrimarySlots: ReadonlyMap<string, Lsn>;
}

/** Returns the steps to run, in order. Returns none while the cluster is paused or the primary is being changed. */
export function planSlotMaintenance(view: AgentView, history: SlotHistory): readonly SlotMaintenanceStep[] {
  const { state, self, local } = view;
  const { rule } = state;
  const server = getLocalMemberReport(view)?.server;
  const isSettled = rule !== null && (rule.established || state.standby) && !isElectionInProgress(state);
  if (!isSettled || local.busy || state.paused !== null) return [];
  if (server?.kind === 'primary')
    return rule.primary === self ? [...planOnPrimary(view, history), ...planForMissingCopies(view, history)] : [];
  const isStreaming =
    server?.kind === 'replica' &&
    server.receiver?.streaming &&
    parseAnyApplicationName(server.receiver.applicationName)?.term === rule.term;
  return isStreaming ? planOnReplica(view, rule, server, history) : [];
}

function planOnPrimary(view: AgentView, { idleMs }: SlotHistory): readonly SlotMaintenanceStep[] {
  const canSynchronize = canSynchronizeSlots(getLocalMemberReport(view)!);
  return view.local.slots.flatMap((slot): SlotMaintenanceStep[] => {
    const idleForMs = slot.active ? 0 : (idleMs.get(slot.name) ?? 0);
    // The xmin in a member's slot protects the member's queries, and an absent member gets no queries.
    if (slot.kind === 'physical')
      return isManagedSlotName(slot.name) && idleForMs > view.config.replicaTimeoutMs ? setHorizon(slot, null) : [];
    // The change locks the slot for a moment. A slot that was only just created is about to be used, so wait.
    return canSynchronize && idleForMs > 0 && isPersistentLogicalSlot(slot) && !slot.failover && !slot.isLost
      ? [{ kind: 'enable-failover', slot: slot.name }]
      : [];
  });
}

/**
 * A new copy of a slot becomes usable only after its decoding has found a consistent snapshot. Under continuous writes
 * that takes up to three records of running transactions (SnapBuildFindSnapshot in snapbuild.c), and PostgreSQL writes
 * one every 15 s. The primary therefore writes more of them, but only as long as the consumer keeps confirming.
 */
function planForMissingCopies(view: AgentView, { previousConfirmedLsns }: SlotHistory): readonly SlotMaintenanceStep[] {
  const lacksCopy = (id: string, slotName: string): boolean => {
    const server = getMemberReport(view, id)?.server;
    return server?.kind === 'replica' && getsSlotCopies(view, id, server) && !server.syncedSlots?.includes(slotName);
  };
  const isAwaited = view.local.slots.some(
    ({ name, failover, active, confirmedLsn }) =>
      failover &&
      active &&
      confirmedLsn !== previousConfirmedLsns.get(name) &&
      Object.keys(view.state.members).some(id => lacksCopy(id, name)),
  );
  return isAwaited ? [{ kind: 'log-running-transactions' }] : [];
}

/** PostgreSQL copies slots only to a replica that streams directly from the primary, and replays without delay. */
function getsSlotCopies({ state }: AgentView, id: string, server: ReplicaServerReport): boolean {
  return parseAnyApplicationName(server.followsAs ?? '')?.upstream === null && state.members[id]?.applyDelayMs === 0;
}

/**
 * A replica reports the xmin of all its slots to its upstream (hot_standby_feedback), so an unused slot on a replica
 * stops VACUUM on the primary: https://github.com/patroni/patroni/issues/3146.
 */
function planOnReplica(
  view: AgentView,
  rule: QuorumRule,
  server: ReplicaServerReport,
  history: SlotHistory,
): readonly SlotMaintenanceStep[] {
  const { catalogXmin, steps } = planSlotCopies(view, rule, server);
  const primarySlotName = memberSlotName(rule.primary);
  const cleanupSteps = view.local.slots.flatMap((slot): SlotMaintenanceStep[] => {
    if (slot.active) return [];
    if (isLeftOver(slot, history)) return [{ kind: 'drop', slot: slot.name }];
    return slot.kind === 'physical' ? setHorizon(slot, slot.name === primarySlotName ? catalogXmin : null) : [];
  });
  return [...cleanupSteps, ...steps];
}

function setHorizon(slot: ReplicationSlot, catalogXmin: number | null): SlotMaintenanceStep[] {
  if (slot.isLost || (slot.xmin === null && slot.catalogXmin === catalogXmin)) return [];
  return [{ kind: 'set-horizon', slot: slot.name, catalogXmin }];
}

/** True for a slot from this server's time as the primary that nothing has used since. */
function isLeftOver(slot: ReplicationSlot, { idleMs, formerPrimarySlots }: SlotHistory): boolean {
  if (slot.synced || formerPrimarySlots.get(slot.name) !== (slot.restartLsn ?? 0n)) return false;
  if (slot.kind === 'logical') return true;
  return !isMaintainedOnEveryMember(slot.name) && (idleMs.get(slot.name) ?? 0) >= FOREIGN_PHYSICAL_SLOT_GRACE_MS;
}

/** True for the physical slots of members, of the archive and of standby clusters. */
export function isMaintainedOnEveryMember(slotName: string): boolean {
  return isManagedSlotName(slotName) || slotName.startsWith(standbyClusterSlotName(''));
}

/**
 * Plans how this replica gets usable and current copies of the primary's failover slots.
 *
 * A new copy starts at the oldest catalog_xmin that the replica already protects, or else at the next transaction ID
 * (GetOldestSafeDecodingTransactionId in procarray.c). The copy stays unusable until the primary's slot has passed that
 * value, which never happens while the consumer is away. The replica therefore protects `catalogXmin` in a physical
 * slot until the copies are usable. That is safe, because the primary's slots have retained the same rows.
 */
function planSlotCopies(
  view: AgentView,
  rule: QuorumRule,
  server: ReplicaServerReport,
): { readonly catalogXmin: number | null; readonly steps: readonly SlotMaintenanceStep[] } {
  const { self, local } = view;
  const primary = getActivePrimary(getMemberReport(view, rule.primary), rule);
  const canSynchronize = canSynchronizeSlots(getLocalMemberReport(view)!);
  if (primary === null || !canSynchronize || !getsSlotCopies(view, self, server))
    return { catalogXmin: null, steps: [] };
  const originals = (primary.logicalSlots ?? []).filter(slot => !slot.isLost);
  const copies = new Map(local.slots.filter(slot => slot.synced).map(slot => [slot.name, slot]));
  let catalogXmin: number | null = null;
  let isStuck = false;
  let isOutdated = copies.size !== originals.filter(slot => slot.failover).length;
  // A slot without the failover option is protected too, because the option may be turned on at any moment.
  for (const original of originals) {
    const copy = copies.get(original.name);
    // A copy that begins after the slot's WAL has to wait for the consumer, and PostgreSQL logs each futile attempt.
    const isWaiting = copy?.temporary && (copy.restartLsn ?? 0n) > (original.restartLsn ?? 0n);
    isOutdated ||= original.failover && !isWaiting && (copy?.confirmedLsn ?? 0n) < (original.confirmedLsn ?? 0n);
    if ((copy && isUsableSlotCopy(copy)) || original.catalogXmin === null) continue;
    if (catalogXmin === null || precedes(original.catalogXmin, catalogXmin)) catalogXmin = original.catalogXmin;
    // Starting again helps only if the replica has the WAL that the slot needs. A copy that has confirmed a position is
    // ahead because of its own decoding, and starting again would discard that progress.
    isStuck ||=
      copy?.catalogXmin != null &&
      copy.confirmedLsn === null &&
      precedes(original.catalogXmin, copy.catalogXmin) &&
      (copy.restartLsn ?? 0n) <= (original.restartLsn ?? 0n);
  }
  return {
    catalogXmin,
    steps: isStuck ? [{ kind: 'restart-sync-worker' }] : isOutdated ? [{ kind: 'wake-sync-worker' }] : [],
  };
}

/** Compares transaction IDs modulo 2^32 (TransactionIdPrecedes in transam.c). */
function precedes(a: number, b: number): boolean {
  return ((a - b) | 0) < 0;
}
