// Bootstraps a new standby cluster, which replicates another cluster (its source). One member claims the task in the
// store, clones the source, and becomes the standby leader: the member that streams from the source. The other members
// then clone the leader.

import type { MemberId } from '../../cluster/index.ts';
import { claimBootstrap, listMembersWithData } from '../election/bootstrap.ts';
import type { AgentDecision } from '../model/action.ts';
import { createAlarmDecision } from '../model/alarms.ts';
import { chooseSourceServer } from '../model/standby-source.ts';
import { buildStateWithNewStandbyLeader } from '../model/standby-term.ts';
import type { AgentView } from '../model/view.ts';
import {
  canBecomePrimary,
  createStateChangeDecision,
  getLocalMemberReport,
  hasRepairBackoffElapsed,
  isMemberLive,
} from '../model/view-queries.ts';
import { decideRepairAlarm } from '../replication/follow.ts';
import { followSourceConfiguration } from './configuration.ts';
import { createSourceCloneDecision, createUnusableSourceAlarm } from './leader.ts';

/** Returns this member's next step while the standby cluster has no leader yet. */
export function bootstrapStandbyCluster(view: AgentView, nowMs: number): readonly AgentDecision[] {
  const report = getLocalMemberReport(view);
  const { state, self } = view;
  if (report === null || nowMs - view.storeSyncedAtMs > view.config.leaseMs) return [];
  const membersWithData = listMembersWithData(view, nowMs);
  if (membersWithData.length > 1 && membersWithData.includes(self))
    return [createAlarmDecision('several-data-directories', { members: membersWithData.join(', ') })];
  if (chooseBootstrapMember(view, membersWithData, nowMs) !== self) return [];
  if (state.proposal?.by !== self)
    return claimBootstrap(view, `The standby cluster is new: ${self} will take a base backup of the source cluster.`);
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
    // The access rules must be in force before any member can serve the data.
    const configurationChanges = followSourceConfiguration(view);
    if (configurationChanges.length > 0) return configurationChanges;
    return [
      createSourceCloneDecision(view, sourceServer, null, 'It is the first server of this standby cluster.'),
      ...decideRepairAlarm(view),
    ];
  }
  if (report.server.kind !== 'stopped' || report.systemId === null || report.systemId !== state.systemId) return [];
  const reason = `${self} is the standby leader, the server that streams from the source cluster and feeds the others.`;
  return [
    createStateChangeDecision(buildStateWithNewStandbyLeader(state, self, 'bootstrap', reason, view.wallMs), reason, {
      systemId: report.systemId,
    }),
  ];
}

/**
 * Returns the member that should bootstrap the cluster, or null if there is none. In order of preference:
 *
 * 1. A live member that has data.
 * 2. The member that claimed the task by proposing a term.
 * 3. The first member, by name, that may become primary.
 *
 * Cases 2 and 3 apply only to live members once `electionTimeoutMs` has passed since this agent started or first saw
 * the current proposal, whichever is later.
 */
function chooseBootstrapMember(view: AgentView, membersWithData: readonly MemberId[], nowMs: number): MemberId | null {
  const claimant = view.state.proposal?.by;
  if (membersWithData[0] !== undefined) return membersWithData[0];
  const isWithinTimeout =
    nowMs - Math.max(view.local.startedAtMs, view.local.observed.proposalAtMs) < view.config.electionTimeoutMs;
  if (claimant !== undefined && (isWithinTimeout || isMemberLive(view, claimant, nowMs))) return claimant;
  const electable = Object.keys(view.state.members)
    .filter(id => canBecomePrimary(view.state.members[id]))
    .sort();
  return (isWithinTimeout ? electable[0] : electable.find(id => isMemberLive(view, id, nowMs))) ?? null;
}
