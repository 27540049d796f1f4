// Describes which synchronous standbys a commit waits for.

import type { CommitQuorum } from '../rule.ts';

/** Returns `n2`, `n2 or n3`, `n2 and n3`, `any 2 of n2, n3, n4`, or `no replica`. */
export function formatCommitQuorum({ cohort, acks }: Pick<CommitQuorum, 'cohort' | 'acks'>): string {
  if (acks === 0) return 'no replica';
  if (acks === cohort.length) return cohort.join(' and ');
  return acks === 1 ? cohort.join(' or ') : `any ${acks} of ${cohort.join(', ')}`;
}

/** A clause for a command that leaves a primary that has no synchronous standby yet, and waits for none. */
export const ALONE_UNTIL_FIRST_REPLICA = 'writes continue without protection until the first replica has caught up';
