// WAL positions across timelines: how to order them, and where two histories diverge.

import { formatLsn, type Lsn, minLsn, parseLsn } from './lsn.ts';

/** The point at which `timeline` ended and the next timeline branched off. `endLsn` is exclusive. */
export interface TimelineEnd {
  readonly timeline: number;
  readonly endLsn: Lsn;
  /**
   * A random ID of the next timeline. Two clusters can give the same number to timelines that begin at the same point,
   * as two standby clusters of one source do. Only a timeline that skips numbers is certain to have an ID.
   */
  readonly nextId?: string | undefined;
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
 * each number once, and a later primary always gets a higher one (see `QuorumRule.timeline`). The order says nothing
 * about positions from two clusters.
 */
export function compareWalPositions(a: WalPosition, b: WalPosition): number {
  if (a.timeline !== b.timeline) return a.timeline - b.timeline;
  return a.lsn < b.lsn ? -1 : a.lsn > b.lsn ? 1 : 0;
}

/** Returns the LSN up to which the two positions have the same history. */
export function findLastCommonLsn(a: WalPosition, b: WalPosition): Lsn {
  let commonLsn: Lsn = 0n;
  const others = listTimelineEnds(b);
  for (const [i, end] of listTimelineEnds(a).entries()) {
    const other = others[i];
    if (other?.timeline !== end.timeline) break;
    commonLsn = minLsn(end.endLsn, other.endLsn);
    if (end.endLsn !== other.endLsn || (end.nextId && other.nextId && end.nextId !== other.nextId)) break;
  }
  return commonLsn;
}

/**
 * Returns true if all WAL up to `ancestor` is part of the history of `descendant`, so that a server at `ancestor` can
 * stream from a server at `descendant` without a rewind. This is the only proof that giving up `ancestor` for
 * `descendant` loses nothing: a higher timeline or LSN is none.
 */
export function isWalAncestor(ancestor: WalPosition, descendant: WalPosition): boolean {
  return findLastCommonLsn(ancestor, descendant) >= ancestor.lsn;
}

/** Returns the LSN after which each position has WAL that the other lacks, or null if one contains the other. */
export function findForkPoint(a: WalPosition, b: WalPosition): Lsn | null {
  return isWalAncestor(a, b) || isWalAncestor(b, a) ? null : findLastCommonLsn(a, b);
}

/** Returns a position that contains everything that is ever written on this timeline. */
export function wholeTimeline({ timeline, history }: Omit<WalPosition, 'lsn'>): WalPosition {
  return { timeline, history, lsn: 2n ** 64n };
}

/** A `WalPosition` with its LSNs as text, such as `0/3000060`. */
export interface WalPositionJson {
  readonly timeline: number;
  readonly lsn: string;
  readonly history: readonly {
    readonly timeline: number;
    readonly endLsn: string;
    readonly nextId?: string | undefined;
  }[];
}

export function walPositionToJson({ timeline, lsn, history }: WalPosition): WalPositionJson {
  return { timeline, lsn: formatLsn(lsn), history: history.map(end => ({ ...end, endLsn: formatLsn(end.endLsn) })) };
}

/** Throws RangeError for a malformed LSN. */
export function walPositionFromJson({ timeline, lsn, history }: WalPositionJson): WalPosition {
  return { timeline, lsn: parseLsn(lsn), history: history.map(end => ({ ...end, endLsn: parseLsn(end.endLsn) })) };
}

function listTimelineEnds(position: WalPosition): readonly TimelineEnd[] {
  return [...position.history, { timeline: position.timeline, endLsn: position.lsn }];
}
