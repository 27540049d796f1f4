// WAL positions across timelines: how to order them, and where two histories diverge.

import { type Lsn, minLsn } from './lsn.ts';

/** The point at which `timeline` ended and the next timeline branched off. `endLsn` is exclusive. */
export interface TimelineEnd {
  readonly timeline: number;
  readonly endLsn: Lsn;
}

/** Ancestors of a timeline, oldest first, as in PostgreSQL's NNNNNNNN.history file (timeline.c). */
export type TimelineHistory = readonly TimelineEnd[];

/** The end of a server's durable WAL, with the timeline history that leads to it. */
export interface WalPosition {
  readonly timeline: number;
  readonly lsn: Lsn;
  readonly history: TimelineHistory;
}

/**
 * Orders WAL positions by timeline, then by LSN. Comparing timeline numbers is valid only because the store allocates
 * each number once, and a later primary always gets a higher one (see `QuorumRule.timeline`).
 */
export function compareWalPositions(a: WalPosition, b: WalPosition): number {
  if (a.timeline !== b.timeline) return a.timeline - b.timeline;
  return a.lsn < b.lsn ? -1 : a.lsn > b.lsn ? 1 : 0;
}

/** Returns the LSN up to which the two positions have the same history. */
export function findLastCommonLsn(a: WalPosition, b: WalPosition): Lsn {
  let commonLsn: Lsn = 0n;
  for (const end of listTimelineEnds(a)) {
    const other = listTimelineEnds(b).find(s => s.timeline === end.timeline);
    if (!other) break;
    commonLsn = minLsn(end.endLsn, other.endLsn);
    if (end.endLsn !== other.endLsn) break;
  }
  return commonLsn;
}

/**
 * Returns true if all WAL up to `ancestor` is part of the history of `descendant`, so that a server at `ancestor` can
 * stream from a server at `descendant` without a rewind.
 */
export function isWalAncestor(ancestor: WalPosition, descendant: WalPosition): boolean {
  return findLastCommonLsn(ancestor, descendant) >= ancestor.lsn;
}

function listTimelineEnds(position: WalPosition): readonly TimelineEnd[] {
  return [...position.history, { timeline: position.timeline, endLsn: position.lsn }];
}
