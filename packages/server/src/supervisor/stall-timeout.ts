// A timeout for waiting until a cluster is healthy. The timeout expires only when the cluster stops making progress.

import { formatDuration, type MemberId, UnderstudyError } from '@understudy/core/cluster';
import type { MemberStatus, StatusDocument } from '../api/types.ts';
import { findLastingFailure } from '../status/lasting-failure.ts';

/** How long to wait for a cluster that is not healthy and makes no progress. */
export const STALL_TIMEOUT_MS = 120_000;
/** The same, if a member fails in a way that needs an operator. */
const FAILING_TIMEOUT_MS = 30_000;

/**
 * A member's startup stage and its progress within that stage. For both numbers, higher means further along. The stages
 * are 0 down, 1 cloning, 2 rewinding, 3 starting, 4 running, and 5 running as the primary or in the cohort of
 * synchronous replicas.
 */
type MemberProgress = readonly [stage: number, done: number];

/**
 * Detects that a starting cluster has stalled. A clone or a recovery may take arbitrarily long, provided that it
 * advances. Only progress beyond a member's previous maximum counts, so a server in a crash loop does not reset the
 * timeout.
 */
export class StallTimeout {
  readonly #timeoutMs: number;
  readonly #maxProgress = new Map<MemberId, MemberProgress>();
  #lastProgressAtMs: number;

  constructor(nowMs: number, timeoutMs: number = STALL_TIMEOUT_MS) {
    this.#timeoutMs = timeoutMs;
    this.#lastProgressAtMs = nowMs;
  }

  /** The time since a member last advanced, rounded down to a second. */
  stalledMs(nowMs: number): number {
    return Math.floor((nowMs - this.#lastProgressAtMs) / 1000) * 1000;
  }

  /** Records the members' progress. Returns true if none has advanced within the timeout. */
  hasStalled(
    { members, alarms = [] }: Pick<StatusDocument, 'members'> & Partial<StatusDocument>,
    nowMs: number,
  ): boolean {
    for (const member of members) {
      const progress = measureProgress(member);
      const [stage, amount] = this.#maxProgress.get(member.id) ?? [-1, 0];
      if (progress[0] < stage || (progress[0] === stage && progress[1] <= amount)) continue;
      this.#maxProgress.set(member.id, progress);
      this.#lastProgressAtMs = nowMs;
    }
    const stalledMs = nowMs - this.#lastProgressAtMs;
    return (
      stalledMs > this.#timeoutMs ||
      (stalledMs > FAILING_TIMEOUT_MS && findLastingFailure({ members, alarms }) !== null)
    );
  }
}

/**
 * Creates the error that reports a stalled cluster. The cluster itself keeps running. `status` is null if the
 * supervisor did not respond.
 */
export function createClusterStalledError(status: StatusDocument | null, waitedMs: number): UnderstudyError {
  const summary = status?.summary ?? 'its supervisor does not answer.';
  const lastFailure = status && findLastingFailure(status);
  return new UnderstudyError('not-healthy-yet', {
    waited: formatDuration(waitedMs),
    summary,
    ...(lastFailure && { lastFailure }),
  });
}

function measureProgress({ state, role, inCohort, copied, replaying, lagBytes }: MemberStatus): MemberProgress {
  switch (state) {
    case 'unreachable':
    case 'unknown':
    case 'stopped':
    case 'failed':
      return [0, 0];
    case 'cloning':
      return [1, copied?.bytes ?? 0];
    case 'rewinding':
      return [2, 0];
    case 'starting':
      // Progress is the segment number of the WAL file being replayed. The first eight digits of the file name are the
      // timeline and are skipped.
      return [3, Number.parseInt(replaying?.slice(8) ?? '0', 16)];
    case 'running':
      return role === 'primary' || inCohort ? [5, 0] : [4, -(lagBytes ?? Number.MAX_SAFE_INTEGER)];
    default:
      return state satisfies never;
  }
}
