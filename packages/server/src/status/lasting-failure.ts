// Tells whoever waits for a member why that member fails, and when waiting longer is pointless.

import type { MemberId } from '@understudy/core/cluster';
import { type AlarmCode, findAlarm } from '@understudy/core/failover';
import type { StatusDocument } from '../api/types.ts';

type Status = Pick<StatusDocument, 'members' | 'alarms'>;

/** The alarms, other than those about repeated attempts, with which a member does not work until an operator acts. */
const NEEDS_OPERATOR: ReadonlySet<string> = new Set<AlarmCode>([
  'data-unreadable',
  'foreign-data',
  'primary-data-missing',
  'rebuild-ineffective',
  'replica-cannot-stream',
  'replica-disk-full',
  'replica-failing',
]);

/**
 * Returns sentences that say why a member does not work although its agent has tried, or null if there is no such
 * member. `id` limits the search to one member.
 */
export function findLastingFailure({ members, alarms }: Status, id?: MemberId): string | null {
  for (const { member, code, message } of alarms) {
    const { state, failure } = members.find(each => each.id === member) ?? {};
    // An alarm lasts throughout the next attempt, which may be long and may succeed.
    if (member !== (id ?? member) || state === 'cloning' || state === 'rewinding' || state === 'starting') continue;
    if (NEEDS_OPERATOR.has(code)) return message;
    // The alarm's own advice may be the very command that is failing.
    if (findAlarm(code).isRetried && failure !== undefined) return `${member} keeps failing: ${failure}.`;
  }
  return null;
}

/** Returns each member's last error as a sentence. */
export function listLastErrors({ members }: Pick<Status, 'members'>): readonly string[] {
  return members.flatMap(({ id, failure }) => (failure === undefined ? [] : `Last error on ${id}: ${failure}.`));
}
