// Decides whether a promoted replica has an acknowledged commit, from the positions that it reported before.

import type { AsynchronousCommit } from '../requests/pending-commit.ts';

/** The last probes of one term whose positions a replica was seen to reach. */
export interface ReplayEvidence {
  readonly term: number;
  /** Reached while the primary was open. */
  readonly probeId: number;
  /** Reached afterwards. `timeline` is the one of the probe. */
  readonly late?: { readonly probeId: number; readonly timeline: number };
}

/** Returns true if the replica, which is now the primary of `timeline`, must have the commit. */
export function provesCommit(
  { term, probeId, late }: ReplayEvidence,
  commit: Pick<AsynchronousCommit, 'term' | 'probeId' | 'isFlushed'>,
  timeline: number,
): boolean {
  if (term !== commit.term) return false;
  if (probeId >= commit.probeId) return true;
  // Other WAL may have taken the commit's position by then: that of a primary that crashed before the flush and has
  // restarted, or that of a timeline in between, which the router has not seen.
  return late !== undefined && late.probeId >= commit.probeId && commit.isFlushed && timeline === late.timeline + 1;
}
