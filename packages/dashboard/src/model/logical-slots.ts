// Describes the primary's logical replication slots, and whether a change of the primary would keep them.

import type { LogicalSlotStatus } from '../../../server/src/api/types.ts';

/** Returns the short text for the primary's card. */
export function summarizeLogicalSlots(slots: readonly LogicalSlotStatus[] = []): string {
  const atRisk = slots.filter(slot => !slot.survivesFailover).length;
  if (slots.length === 0) return 'none';
  return atRisk === 0 ? String(slots.length) : `${slots.length}, ${atRisk} at risk`;
}

export function describeLogicalSlot(slot: LogicalSlotStatus): string {
  if (slot.survivesFailover) return 'It survives a failover and a switchover.';
  const switchover = slot.survivesSwitchover
    ? 'A switchover keeps it.'
    : `A switchover to ${slot.lostInSwitchoverTo.join(' or ')} would lose it too.`;
  return `A failover to ${slot.lostInFailoverTo.join(' or ')} would lose it. ${slot.failoverProblem} ${switchover}`;
}
