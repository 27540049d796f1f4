// Formats and parses synchronous_standby_names. Each standby's name includes the term (the election epoch), so that
// only replicas that stream in that term can acknowledge commits.

import { formatReplicaApplicationName, type MemberId, parseReplicaApplicationName } from '../../cluster/index.ts';

/** A name that no standby has. A server that lists only this one acknowledges no commit. */
export const NONEXISTENT_STANDBY = 'understudy_nobody';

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

/** Parses `ANY acks (names)` or the empty value, the only forms that Understudy writes. Returns null for others. */
export function parseSynchronousStandbyNames(
  text: string,
): { readonly acks: number; readonly names: readonly string[] } | null {
  if (text === '') return { acks: 0, names: [] };
  const [, acks, names] = /^ANY ([1-9]\d{0,3}) \(([a-z0-9_, ]+)\)$/.exec(text) ?? [];
  return names ? { acks: Number(acks), names: names.split(',').map(name => name.trim()) } : null;
}

/**
 * Parses the output of `formatSynchronousStandbyNames`. Returns null for any other text, and for names of another term.
 */
export function parseSyncQuorum(text: string, term: number): SyncQuorum | null {
  const parsed = parseSynchronousStandbyNames(text);
  if (parsed === null) return null;
  const { acks, names } = parsed;
  const cohort: MemberId[] = [];
  for (const name of names.map(parseReplicaApplicationName)) {
    if (name === null || name.term !== term) return null;
    cohort.push(name.id);
  }
  return acks <= cohort.length ? { cohort: cohort.sort(), acks } : null;
}
