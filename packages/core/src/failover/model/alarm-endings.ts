// Decides how an alarm has ended, and words that. An alarm also stops when its problem is not solved: a failover may
// begin, another alarm may take its place, or its check may no longer run. Only `cleared` is good news.

import { type ClusterState, describeCompletedChange, findLastPrimaryChange } from '../../cluster/index.ts';
import { AGENT_ALARMS, type AgentAlarmCode } from './conditions/agent-alarms.ts';
import { type Alarm, type AlarmDetails, fillPlaceholders } from './conditions/condition.ts';
import type { AgentView } from './view.ts';
import { getMemberReport, isDiskFull, isElectionInProgress, isMemberLive } from './view-queries.ts';

export type AlarmEnding =
  | { readonly kind: 'cleared' }
  /** `by` is the first sentence of the newer alarm. */
  | { readonly kind: 'superseded'; readonly by: string }
  /** `because` is a clause such as `the cluster is paused`. */
  | { readonly kind: 'unchecked'; readonly because: string }
  /** The alarm was about the primary or the standby leader. `outcome` says in sentences who has that role now. */
  | { readonly kind: 'obsolete'; readonly outcome: string };

/**
 * Returns how an alarm has ended that `decideNextActions` no longer returns. `raisedIn` is the state in which it was
 * last returned. Returns null while the outcome is open: during a failover, and until the server in question works.
 */
export function findAlarmEnding(
  code: AgentAlarmCode,
  raisedIn: Pick<ClusterState, 'rule' | 'standby'>,
  view: AgentView,
  nowMs: number,
): AlarmEnding | null {
  const { state } = view;
  const { rule } = state;
  if (state.paused !== null) return { kind: 'unchecked', because: 'the cluster is paused' };
  if (rule === null || isElectionInProgress(state)) return null;
  const isAboutLeader = AGENT_ALARMS[code].subject === 'leader';
  if (isAboutLeader && !state.standby && !rule.established) return null;
  if (isAboutLeader && (rule.term !== raisedIn.rule?.term || !state.standby !== !raisedIn.standby)) {
    if (state.standby)
      return {
        kind: 'obsolete',
        outcome: `${rule.primary} is now the standby leader, the server that streams from the source cluster.`,
      };
    const change = findLastPrimaryChange(state);
    return change && { kind: 'obsolete', outcome: describeCompletedChange(change) };
  }
  const subject = isAboutLeader ? rule.primary : view.self;
  const report = getMemberReport(view, subject);
  const role = subject === rule.primary && !state.standby ? 'primary' : 'replica';
  const isWorking = isMemberLive(view, subject, nowMs) && report?.server.kind === role && !isDiskFull(report);
  return isWorking ? { kind: 'cleared' } : null;
}

/** Returns the message for the end of an alarm. */
export function formatAlarmEnding(alarm: Alarm, details: AlarmDetails, ending: AlarmEnding): string {
  const problem = `"${fillPlaceholders(alarm.problem, details)}"`;
  switch (ending.kind) {
    case 'cleared':
      return fillPlaceholders(alarm.cleared, details);
    case 'superseded':
      return `The trouble is not over: a new alarm takes the place of an earlier one. New: "${ending.by}" Earlier: ${problem}`;
    case 'unchecked':
      return `An alarm is no longer checked, because ${ending.because}. Its problem may still exist. The alarm was: ${problem}`;
    case 'obsolete':
      return `${ending.outcome} An earlier alarm therefore no longer applies, but the fault behind it may still need repair. The alarm was: ${problem}`;
    default:
      return ending satisfies never;
  }
}
