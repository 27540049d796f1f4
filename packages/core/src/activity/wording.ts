// The wording that `understudy activity`, `SHOW understudy.clients` and the dashboard share.

import type { ActivityGaps, SessionActivity } from './types.ts';

const MAX_LISTED_IDS = 2;

const listIds = (ids: readonly string[]): readonly string[] =>
  ids.length > MAX_LISTED_IDS ? [`${ids.length} sessions`] : ids;

/** Says what a session blocks, such as "replay, n1/4711". Empty if it blocks nothing. */
export function describeBlocked({ blocks, blocksReplay }: SessionActivity): string {
  return [...{ yes: ['replay'], probably: ['probably replay'], no: [] }[blocksReplay], ...listIds(blocks)].join(', ');
}

/** Returns the state with the cause of a wait, such as "waiting (Lock:relation) for n1/4711". */
export function describeState({ state, waitEvent, blockedBy }: SessionActivity): string {
  const text = waitEvent === null ? state : `waiting (${waitEvent})`;
  return blockedBy.length === 0 ? text : `${text} for ${listIds(blockedBy).join(', ')}`;
}

/** Says what a list lacks. Empty if it is complete. */
export function describeActivityGaps({ missingMembers, missingProxies }: ActivityGaps): string {
  return [
    ...missingMembers.map(member => `Server ${member} did not answer.`),
    ...missingProxies.map(proxy => `Proxy ${proxy} did not answer, so its clients are missing.`),
  ].join(' ');
}
