// WAL positions across timelines: how to order them, and where two histories diverge.

import { type Lsn, minLsn } from './lsn.ts';

/** The point at which a history left an older timeline. `endLsn` is exclusive. */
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

/** Orders WAL positions by timeline, then by LSN. Comparing timeline numbers is valid only because the store allocates each number once, in term order (see `ReplicationRule.timeline`). */
export function comparePositions(a: WalPosition, b: WalPosition): number {
  if (a.timeline !== b.timeline) return a.timeline - b.timeline;
  return a.lsn < b.lsn ? -1 : a.lsn > b.lsn ? 1 : 0;
}

/** Returns the LSN up to which the two positions have the same history. */
export function commonLsn(a: WalPosition, b: WalPosition): Lsn {
  let common: Lsn = 0n;
  for (const segment of segments(a)) {
    const other = segments(b).find(s => s.timeline === segment.timeline);
    if (!other) break;
    common = minLsn(segment.endLsn, other.endLsn);
    if (segment.endLsn !== other.endLsn) break;
  }
  return common;
}

/** Returns true if all WAL up to `behind` is part of the history of `ahead`, so that a server at `behind` can stream from one at `ahead` without a rewind. */
export function isAncestor(behind: WalPosition, ahead: WalPosition): boolean {
  return commonLsn(behind, ahead) >= behind.lsn;
}

function segments(position: WalPosition): readonly TimelineEnd[] {
  return [...position.history, { timeline: position.timeline, endLsn: position.lsn }];
}
