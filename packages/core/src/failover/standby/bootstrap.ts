// Bootstraps a new standby cluster, which replicates another cluster (its source). One member claims the task in the
// store, clones the source, and becomes the standby leader: the member that streams from the source. The other members
// then clone the leader.

import { chooseBootstrapMember, listMembersWithData } from '../election/bootstrap.ts';
import type { AgentDecision } from '../model/action.ts';
import { createAlarmDecision } from '../model/alarms.ts';
import { chooseSourceServer } from '../model/standby-source.ts';
import type { AgentView } from '../model/view.ts';
import {
  createStateChangeDecision,
  getHighestTerm,
  getLocalMemberReport,
  hasRepairBackoffElapsed,
} from '../model/view-queries.ts';
import { decideRepairAlarm } from '../replication/follow.ts';
import { createSourceCloneDecision, createUnusableSourceAlarm } from './leader.ts';
import { buildStateWithNewStandbyLeader } from './succession.ts';

/** Returns this member's next step while the standby cluster has no leader yet. */
export function bootstrapStandbyCluster(view: AgentView, nowMs: number): readonly AgentDecision[] {
  const report = getLocalMemberReport(view);
  const { state, self } = view;
  if (report === null || nowMs - view.storeSyncedAtMs > view.config.leaseMs) return [];
  const membersWithData = listMembersWithData(view, nowMs);
  if (membersWithData.length > 1 && membersWithData.includes(self))
    return [createAlarmDecision('several-data-directories', { members: membersWithData.join(', ') })];
  if (chooseBootstrapMember(view, membersWithData, nowMs) !== self) return [];
  if (state.proposal?.by !== self) {
    const proposal = {
      term: getHighestTerm(state) + 1,
      by: self,
      trigger: 'bootstrap',
      atMs: view.wallMs,
      noticedMs: 0,
    } as const;
    return [
      createStateChangeDecision({ ...state, proposal }, `The standby cluster is new: ${self} will copy the source.`),
    ];
  }
  const observation = view.local.sourceCluster ?? null;
  if (report.server.kind === 'absent') {
    if (observation === null || !hasRepairBackoffElapsed(view, nowMs)) return decideRepairAlarm(view);
    const sourceServer = chooseSourceServer(observation.servers, null);
    if (sourceServer === null || observation.systemId === null) return [createUnusableSourceAlarm(observation)];
    if (state.systemId === null)
      return [
        createStateChangeDecision(
          { ...state, systemId: observation.systemId },
          'The source reported its system identifier.',
          {
            systemId: observation.systemId,
          },
        ),
      ];
    return [
      createSourceCloneDecision(view, sourceServer, null, 'The first member of the standby cluster.'),
      ...decideRepairAlarm(view),
    ];
  }
  if (report.server.kind !== 'stopped' || report.systemId === null || report.systemId !== state.systemId) return [];
  const reason = `${self} is the standby leader: it has the copy of the source.`;
  return [
    createStateChangeDecision(buildStateWithNewStandbyLeader(state, self, 'bootstrap', reason, view.wallMs), reason, {
      systemId: report.systemId,
    }),
  ];
}
