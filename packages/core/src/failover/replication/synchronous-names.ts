// Formats and parses synchronous_standby_names. Each standby's name includes the term (the election epoch), so that
// only replicas that stream in that term can acknowledge commits.

import { formatReplicaApplicationName, type MemberId, parseReplicaApplicationName } from '../../cluster/index.ts';

/** A commit quorum: any `acks` members of `cohort` (the synchronous standbys) must acknowledge each commit. */
export interface SyncQuorum {
  /** Sorted by name. */
  readonly cohort: readonly MemberId[];
  readonly acks: number;
}

/** Returns the value of synchronous_standby_names for a term. It is empty if no acknowledgement is needed. */
export function formatSynchronousStandbyNames(quorum: SyncQuorum, term: number): string {
  if (quorum.acks === 0) return '';
  return `ANY ${quorum.acks} (${quorum.cohort.map(id => formatReplicaApplicationName(id, term)).join(', ')})`;
}

const ANY_QUORUM_PATTERN = /^ANY (\d{1,4}) \(([^()]*)\)$/;

/**
 * Parses the output of `formatSynchronousStandbyNames`. Returns null for any other text, and for names of another term.
 */
export function parseSyncQuorum(text: string, term: number): SyncQuorum | null {
  if (text === '') return { cohort: [], acks: 0 };
  const match = ANY_QUORUM_PATTERN.exec(text);
  if (!match) return null;
  const names = match[2]!.split(',').map(name => parseReplicaApplicationName(name.trim()));
  const cohort: MemberId[] = [];
  for (const name of names) {
    if (name === null || name.term !== term) return null;
    cohort.push(name.id);
  }
  const acks = Number(match[1]);
  return acks >= 1 && acks <= cohort.length ? { cohort: cohort.sort(), acks } : null;
}
