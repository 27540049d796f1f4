// Checks the events that followed a fault for needless promotions, kills and copies (guarantee G15).

import type { ClusterEvent } from '../../packages/core/src/cluster/events.ts';

export type ObservedEvent = Pick<ClusterEvent, 'kind' | 'member' | 'message'>;

/**
 * Describes each departure from the least reaction: one promotion if the primary `crashed` was killed, none if that is
 * null, and no server killed. Pure.
 */
export function findOverreactions(events: readonly ObservedEvent[], crashed: string | null): string[] {
  const promotions = events.filter(({ kind }) => kind === 'primary-promoted').length;
  const needed = crashed === null ? 0 : 1;
  // An agent may kill what is left of the crashed server, which it does before it votes.
  const electedIndex = events.findIndex(({ kind }) => kind === 'primary-elected');
  const kills = events.filter(
    ({ kind, member }, i) => kind === 'server-fenced' && (member !== crashed || i > electedIndex),
  );
  return [
    ...(promotions === needed ? [] : [`${promotions} promotions instead of ${needed}`]),
    ...kills.map(({ message }) => message),
  ];
}

/** Describes each copy of a member other than `wiped`, whose data the fault has deleted. Pure. */
export function findNeedlessCopies(events: readonly ObservedEvent[], wiped: string | null): string[] {
  return events.filter(({ kind, member }) => kind === 'clone-started' && member !== wiped).map(e => e.message);
}
