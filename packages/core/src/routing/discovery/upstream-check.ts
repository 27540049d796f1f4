// Decides whether a replica of an externally managed cluster gets its WAL from the primary. A server that was restored
// from a snapshot has the same system identifier and may have the same timeline, and an ordinary role cannot see where
// a replica connects. The evidence is therefore that the replica's WAL grows with the primary's, and never beyond it.

import type { Lsn } from '../../cluster/lsn.ts';
import type { TimedReport } from './role-query.ts';

/** Beside a busy primary, a replica must reach the primary's last position this many times in a row. */
const REQUIRED_CATCH_UPS = 3;
/** The first of those may take this long, for a replica that always gets its WAL late. */
const FIRST_CATCH_UP_TIMEOUT_MS = 30_000;
/** The others may take this much longer than the first. A replica of another server falls further behind. */
const CATCH_UP_TOLERANCE_MS = 1_000;
/** How long a replica may be without evidence before that is reported. */
const GRACE_MS = 5_000;

export type UpstreamCheck =
  /** `stall` is set while the replica is behind and receives nothing. */
  | { readonly kind: 'confirmed'; readonly stall?: TimedLsn }
  /** The replica had WAL that the primary had not written. This holds until either end of the stream changes. */
  | { readonly kind: 'ahead'; readonly stream: string }
  | {
      /** `pending` becomes `unconfirmed` after a grace period. */
      readonly kind: 'pending' | 'unconfirmed';
      readonly sinceMs: number;
      readonly catchUps: number;
      readonly target?: TimedLsn;
      /** How long the replica was seen to lack the target of the first catch-up. */
      readonly delayMs?: number;
      readonly matchedLsn?: Lsn;
    };

interface TimedLsn {
  readonly lsn: Lsn;
  readonly atMs: number;
}

export const beginUpstreamCheck = (sinceMs: number): UpstreamCheck => ({ kind: 'pending', sinceMs, catchUps: 0 });

/**
 * Revises the check with the latest reports of both servers.
 *
 * @param hasUnknownSender True if the known servers have more WAL receivers than senders. One equal position is then
 *   not enough, because idle copies easily stop at the same offset of a new segment.
 */
export function reviseUpstreamCheck(
  check: UpstreamCheck,
  replica: TimedReport,
  primary: TimedReport,
  primaryRun: string,
  hasUnknownSender: boolean,
): UpstreamCheck {
  const { flushedLsn: received, receiverPid, timeline } = replica.report;
  const { flushedLsn: flushed, lsn: inserted, senderCount } = primary.report;
  // A wait counts from the later answer to the next question, so that slow polls are not blamed on the replica.
  const atMs = Math.max(replica.answeredAtMs, primary.answeredAtMs);
  if (received === null || flushed === null || inserted === null)
    return { kind: 'unconfirmed', sinceMs: atMs, catchUps: 0 };
  const stream = `${primaryRun} ${receiverPid}`;
  if (received > inserted && timeline === primary.report.timeline && replica.answeredAtMs < primary.askedAtMs)
    return { kind: 'ahead', stream };
  if (check.kind === 'ahead')
    return check.stream === stream ? check : { kind: 'unconfirmed', sinceMs: atMs, catchUps: 0 };
  if (check.kind === 'confirmed') {
    if (received >= flushed) return { kind: 'confirmed' };
    if (check.stall?.lsn !== received) return { kind: 'confirmed', stall: { lsn: received, atMs } };
    return replica.askedAtMs - check.stall.atMs > GRACE_MS
      ? { kind: 'unconfirmed', sinceMs: atMs, catchUps: 0 }
      : check;
  }
  const { sinceMs, target } = check;
  const kind = atMs - sinceMs > GRACE_MS ? 'unconfirmed' : check.kind;
  if (receiverPid !== null && senderCount === 0) return { kind, sinceMs, catchUps: 0 };
  if (received === flushed) {
    const matches = check.catchUps + Number(check.matchedLsn !== received);
    return hasUnknownSender && matches < REQUIRED_CATCH_UPS
      ? { kind, sinceMs, catchUps: matches, matchedLsn: received }
      : { kind: 'confirmed' };
  }
  // Only the primary's next report can show whether it has written this WAL.
  if (received > flushed) return { ...check, kind };
  if (target === undefined) return { ...check, kind, target: { lsn: flushed, atMs } };
  const next = { kind, sinceMs, target: { lsn: flushed, atMs } };
  const { catchUps, delayMs = 0 } = check;
  if (received >= target.lsn)
    return catchUps + 1 < REQUIRED_CATCH_UPS ? { ...next, catchUps: catchUps + 1, delayMs } : { kind: 'confirmed' };
  const waitedMs = replica.askedAtMs - target.atMs;
  if (catchUps === 0 && !hasUnknownSender && waitedMs <= FIRST_CATCH_UP_TIMEOUT_MS)
    return { ...check, kind, delayMs: Math.max(0, waitedMs) };
  return waitedMs <= delayMs + CATCH_UP_TOLERANCE_MS ? { ...check, kind } : { ...next, catchUps: 0 };
}

/**
 * Revises the check of whether a replica that hides its timeline has joined the primary's newer one. That is so if its
 * WAL has grown with the primary's since the promotion. One equal position is not enough, because the replica may have
 * stopped there on the old timeline.
 */
export function reviseTimelineCheck(
  check: UpstreamCheck,
  replica: TimedReport,
  primary: TimedReport,
  primaryRun: string,
): UpstreamCheck {
  const next = reviseUpstreamCheck(check, replica, primary, primaryRun, false);
  if (next.kind !== 'confirmed' || check.kind === 'confirmed' || check.kind === 'ahead') return next;
  const received = replica.report.flushedLsn!;
  const hasGrown = check.target !== undefined || (check.matchedLsn ?? received) < received;
  return hasGrown ? next : { ...check, matchedLsn: received };
}
