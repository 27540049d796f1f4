// Decides what a member whose service is stopping must still do, so that the others can go on without it.

import { type ClusterState, isStoppedForUpgrade, isStopping, type MemberId } from '../../cluster/index.ts';
import type { LiveMemberReports } from '../model/view.ts';
import { canBecomePrimary, getActivePrimary, isElectionInProgress } from '../model/view-queries.ts';
import { canDropStoppingMembers } from '../replication/cohort.ts';
import { isAcceptingWrites } from './restart-view.ts';

/**
 * Returns the next step of the stopping member `id`. A primary switches over while a replica could take its place.
 * Any member waits for the end of an election, which may need its vote or its WAL. A synchronous standby waits until
 * the primary has dropped it, unless commits need it. The caller limits the time.
 */
export function nextMemberStopStep(
  state: ClusterState,
  reports: LiveMemberReports,
  id: MemberId,
): 'switchover' | 'wait' | 'stop' {
  const { rule, members } = state;
  if (rule === null || !members[id] || state.paused || state.standby || isStoppedForUpgrade(state.upgrade))
    return 'stop';
  const staying = Object.values(members).filter(spec => spec.id !== id && !isStopping(spec) && canBecomePrimary(spec));
  if (staying.length === 0) return 'stop';
  if (isElectionInProgress(state)) return 'wait';
  const report = reports.get(rule.primary);
  if (rule.primary === id) {
    if (!staying.some(spec => reports.get(spec.id)?.server.kind === 'replica')) return 'stop';
    return isAcceptingWrites(state, rule, report) ? 'switchover' : 'wait';
  }
  if (report === undefined || !rule.cohort.includes(id)) return 'stop';
  const server = getActivePrimary(report, rule);
  return !rule.established || (server && canDropStoppingMembers(state, rule, server, rule.cohort)) ? 'wait' : 'stop';
}
