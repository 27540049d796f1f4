// Manages physical replication slots. Every member keeps a slot for every other member and for the archive, so that
// whichever member is promoted still has the WAL that the others need.

import type { MemberId } from '../../cluster/index.ts';
import type { AgentDecision } from '../model/action.ts';
import type { AgentView } from '../model/view.ts';
import { createDecision, getLocalMemberReport } from '../model/view-queries.ts';

/** The names of all slots that Understudy manages begin with this prefix. */
export const MANAGED_SLOT_PREFIX = 'understudy_';

/** False for the slot of another cluster's import (`understudy_copy_…`), which is a consumer like any other. */
export function isManagedSlotName(name: string): boolean {
  return name.startsWith(MANAGED_SLOT_PREFIX) && !name.startsWith(`${MANAGED_SLOT_PREFIX}copy_`);
}

/** Returns the name of the physical replication slot that the other members keep for member `id`. */
export function memberSlotName(id: MemberId): string {
  return `${MANAGED_SLOT_PREFIX}${id}`;
}

/**
 * The name of the slot that every member keeps for the WAL archive. The double underscore prevents a collision with a
 * member's slot, because member IDs contain no underscore.
 */
export const ARCHIVE_SLOT = 'understudy__archive';

/**
 * Returns the decision to create missing slots and drop obsolete ones, or an empty list if the slots are as they should
 * be. A physical slot is obsolete if its member has left or, for the archive's slot, if archiving is off.
 */
export function reconcileSlots(view: AgentView): readonly AgentDecision[] {
  const report = getLocalMemberReport(view);
  const existing = view.local.managedSlots;
  if (report === null || existing === null || (report.server.kind !== 'primary' && report.server.kind !== 'replica'))
    return [];
  const memberSlots = Object.keys(view.state.members)
    .filter(id => id !== view.self)
    .map(memberSlotName);
  const wanted = [...memberSlots, ...(view.state.archive?.to ? [ARCHIVE_SLOT] : [])].sort();
  const missing = wanted.filter(name => !existing.includes(name));
  const drop = existing.filter(name => !wanted.includes(name)).sort();
  if (drop.length === 0 && missing.length === 0) return [];
  const reason = `Keep a slot for each other member${drop.length > 0 ? '; drop those of members that are gone' : ''}.`;
  return [
    createDecision({ kind: 'slots', ensure: wanted, drop }, reason, {
      missing: missing.join(','),
      drop: drop.join(','),
    }),
  ];
}
