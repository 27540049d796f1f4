// Decides how an alarm that has left the status has ended, and words that. An alarm also leaves when its problem is not
// solved: a failover may begin, another alarm may take its place, or its check may no longer run. Only `cleared` is
// good news.

import { type ClusterState, describeCompletedChange, findLastPrimaryChange } from '@understudy/core/cluster';
import { type AlarmDetails, fillPlaceholders, findAlarm, isElectionInProgress } from '@understudy/core/failover';
import type { StatusDocument } from '../api/types.ts';
import { hasLostStoreContact, type StatusInputs } from './status-inputs.ts';

/** An alarm as its first event has recorded it. */
export interface LoggedAlarm {
  readonly code: string;
  /** The member of the cluster that has raised it or that it is about, or null. */
  readonly member: string | null;
  readonly term: number | null;
  /** The values for the placeholders of its texts, and `wasLeader`: whether the member was the primary. */
  readonly details: AlarmDetails;
}

export type AlarmEnding =
  | { readonly kind: 'cleared' }
  | { readonly kind: 'superseded'; readonly by: LoggedAlarm }
  /** `because` is a clause such as `the cluster is paused`. */
  | { readonly kind: 'unchecked'; readonly because: string }
  /** `outcome` says in sentences what has changed. */
  | { readonly kind: 'obsolete'; readonly outcome: string };

/** `unchecked` means that the outcome is still open, and may become known. */
export function findAlarmEnding(alarm: LoggedAlarm, inputs: StatusInputs, status: StatusDocument): AlarmEnding {
  const { state } = inputs;
  const { subject, source, problem } = findAlarm(alarm.code);
  const { member, details } = alarm;
  const isAboutMember = member !== null && subject !== 'leader' && problem.includes('{member}');
  if (isAboutMember && !state.members[member]) return { kind: 'obsolete', outcome: `${member} has left the cluster.` };
  const because = findDoubt(alarm, inputs, status);
  if (because !== null) return { kind: 'unchecked', because };
  const outcome = subject === 'leader' && alarm.term !== state.rule?.term ? describeLeader(state) : null;
  if (outcome !== null) return { kind: 'obsolete', outcome };
  // Many checks of the maintenance apply to one role only.
  const isLeader = member === state.rule?.primary;
  return isAboutMember && source === 'maintenance' && details['wasLeader'] === !isLeader
    ? { kind: 'obsolete', outcome: `${member} is ${isLeader ? 'the primary' : 'a replica'} now.` }
    : { kind: 'cleared' };
}

/** Returns why the absence of the alarm shows nothing, as a clause, or null. */
function findDoubt(
  { code, member, details }: LoggedAlarm,
  inputs: StatusInputs,
  status: StatusDocument,
): string | null {
  const { state, archive, parts } = inputs;
  const { subject, source, problem } = findAlarm(code);
  if (hasLostStoreContact(inputs)) return 'etcd does not answer';
  if (source === undefined) return null;
  if (source === 'archiver') return archive?.state === 'archiving' ? null : 'no WAL is being archived';
  const proxy = details['router'];
  const isProxyGone = proxy && !parts?.routers.some(([name]) => proxy === `The proxy ${name}`);
  if (source === 'router' && (isRouterAway(inputs) || isProxyGone)) return 'its router does not report';
  if (source === 'decision' && state.paused !== null) return 'the cluster is paused';
  const needsPrimary = subject === 'leader' && !state.standby;
  if (state.rule === null || isElectionInProgress(state) || (needsPrimary && status.verdict === 'no-primary'))
    return 'there is no primary';
  const id =
    subject === 'leader' ? state.rule.primary : source !== 'router' || problem.includes('{member}') ? member : null;
  const server = status.members.find(each => each.id === id);
  const trouble = server && (server.detail ?? (server.state === 'running' ? null : server.state));
  return trouble ? `${id} is ${trouble}` : null;
}

export const isRouterAway = ({ router, parts }: StatusInputs): boolean =>
  router.outages !== undefined || parts?.lacksProxy === true;

function describeLeader(state: ClusterState): string | null {
  if (state.standby)
    return `${state.rule?.primary} is now the standby leader, the server that streams from the source cluster.`;
  const change = findLastPrimaryChange(state);
  return change && describeCompletedChange(change);
}

const quoteProblem = ({ code, details }: LoggedAlarm): string =>
  `"${fillPlaceholders(findAlarm(code).problem, details)}"`;

/** Returns the message for the end of an alarm. */
export function formatAlarmEnding(alarm: LoggedAlarm, ending: AlarmEnding): string {
  const problem = quoteProblem(alarm);
  switch (ending.kind) {
    case 'cleared':
      return fillPlaceholders(findAlarm(alarm.code).cleared ?? `The alarm ${alarm.code} has ended.`, alarm.details);
    case 'superseded':
      return `The trouble is not over: a new alarm takes the place of an earlier one. New: ${quoteProblem(ending.by)} Earlier: ${problem}`;
    case 'unchecked':
      return `An alarm is no longer checked, because ${ending.because}. Its problem may still exist. The alarm was: ${problem}`;
    case 'obsolete':
      return `${ending.outcome} An earlier alarm therefore no longer applies, but the fault behind it may still need repair. The alarm was: ${problem}`;
    default:
      return ending satisfies never;
  }
}
