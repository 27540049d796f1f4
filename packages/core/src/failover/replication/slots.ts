// Manages physical replication slots. Every member keeps a slot for every other member and for the archive, so that
// whichever member is promoted still has the WAL that the others need. Also drops the logical failover slots that are
// left over on a former primary. The `rule` in the cluster state names the current primary and its election term.

import type { MemberId, MemberReport, QuorumRule } from '../../cluster/index.ts';
import { formatReplicaApplicationName } from '../../cluster/index.ts';
import type { AgentDecision } from '../model/action.ts';
import type { AgentView } from '../model/view.ts';
import {
  createDecision,
  getActivePrimary,
  getLocalMemberReport,
  getMemberReport,
  isMemberLive,
} from '../model/view-queries.ts';

/** Returns the name of the physical replication slot that the other members keep for member `id`. */
export function memberSlotName(id: MemberId): string {
  return `understudy_${id}`;
}

/**
 * The name of the slot that every member keeps for the WAL archive. The double underscore prevents a collision with a
 * member's slot, because member IDs contain no underscore.
 */
export const ARCHIVE_SLOT = 'understudy__archive';

/**
 * Returns the decision to create missing slots and drop obsolete ones, or an empty list if the slots are as they should
 * be. A physical slot is obsolete if its member has left or, for the archive's slot, if archiving is off. For obsolete
 * logical slots, see `findStaleFailoverSlots`.
 */
export function reconcileSlots(view: AgentView, rule: QuorumRule, nowMs: number): readonly AgentDecision[] {
  const report = getLocalMemberReport(view);
  const existing = view.local.managedSlots;
  if (report === null || existing === null || (report.server.kind !== 'primary' && report.server.kind !== 'replica'))
    return [];
  const memberSlots = Object.keys(view.state.members)
    .filter(id => id !== view.self)
    .map(memberSlotName);
  const wanted = [...memberSlots, ...(view.state.archive?.to ? [ARCHIVE_SLOT] : [])].sort();
  const missing = wanted.filter(name => !existing.includes(name));
  const drop = [
    ...existing.filter(name => !wanted.includes(name)),
    ...findStaleFailoverSlots(view, report, rule, nowMs),
  ].sort();
  if (drop.length === 0 && missing.length === 0) return [];
  const reason = `Keep a slot for each other member${drop.length > 0 ? '; drop those of members that are gone, and those that the primary has itself' : ''}.`;
  return [
    createDecision({ kind: 'slots', ensure: wanted, drop }, reason, {
      missing: missing.join(','),
      drop: drop.join(','),
    }),
  ];
}

/**
 * Returns this replica's logical slots that are left over from its time as the primary and that also exist on the
 * current primary. Such a slot is safe to drop. As long as it exists, PostgreSQL cannot synchronize the primary's slot
 * of the same name to this replica. Returns an empty list unless this replica streams from the current primary.
 */
function findStaleFailoverSlots(
  view: AgentView,
  { server }: MemberReport,
  rule: QuorumRule,
  nowMs: number,
): readonly string[] {
  const streamsFromPrimary =
    server.kind === 'replica' &&
    server.receiver?.streaming &&
    server.followsAs === formatReplicaApplicationName(view.self, rule.term);
  const primary = isMemberLive(view, rule.primary, nowMs)
    ? getActivePrimary(getMemberReport(view, rule.primary), rule)
    : null;
  if (!streamsFromPrimary || primary === null) return [];
  return view.local.leftoverFailoverSlots.filter(name => primary.failoverSlots?.includes(name));
}
