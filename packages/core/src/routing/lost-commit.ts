import type { Restart } from '../cluster/state.ts';
import type { Topology } from './topology.ts';
import type { XidBoundaries } from './xid-boundaries.ts';

/** A stretch of time in which a server has forgotten nothing. Times are those of its own clock. */
export interface ServerLife {
  /** When its postmaster began. */
  readonly startedAtMs: number;
  /** When the statistics of its background writer began. After a crash that the postmaster outlives (restart_after_crash) they begin anew: pgstat_reset_after_failure() in pgstat.c. Somebody who resets them by hand is taken for a crash: then an outcome is unknown, never wrong. */
  readonly countingSinceMs: number;
}

/** A commit that has written something, and whose server was lost before it answered. */
export interface UnansweredCommit {
  /** Of its transaction: xid8, in decimal. */
  readonly id: string;
  /** The rule and the history under which it was sent. */
  readonly term: number;
  readonly timeline: number;
  /** Of its server; null: not known. */
  readonly life: ServerLife | null;
}

/** Where the truth about a lost commit is. `why`: for people. */
export type CommitLook =
  | { readonly kind: 'rolled-back' }
  | { readonly kind: 'unknown'; readonly why: string }
  /** pg_xact_status() of the open primary tells it. */
  | { readonly kind: 'ask' }
  /** The open primary is the one that it was sent to: what it says depends on whether it has been started since (see {@link lookInLife}). */
  | { readonly kind: 'ask-again' }
  /** Nobody knows yet. */
  | { readonly kind: 'wait' };

const ROLLED_BACK: CommitLook = { kind: 'rolled-back' };
const ASK: CommitLook = { kind: 'ask' };
const ASK_AGAIN: CommitLook = { kind: 'ask-again' };
const WAIT: CommitLook = { kind: 'wait' };

/**
 * Transactions are known by their IDs at the next primary, but an ID of which it had no record may have been given to another one since: the boundary that was
 * read before its promotion tells them apart.
 */
export function lookFor(commit: UnansweredCommit, topology: Topology, boundaries: XidBoundaries): CommitLook {
  if (topology.primary.kind !== 'open') return WAIT;
  if (isSameHistory(commit, topology)) return ASK_AGAIN;
  const afterRestart = boundaries.judgeByRestarts(commit.id, commit.timeline, commit.life?.startedAtMs ?? null);
  if (afterRestart === 'gone') return ROLLED_BACK;
  switch (boundaries.judge(commit.id, commit.timeline, topology)) {
    case 'gone':
      return ROLLED_BACK;
    case 'ask':
      return afterRestart === 'ask'
        ? ASK
        : { kind: 'unknown', why: 'its server was started again, and nobody knows what it had kept by then' };
    case 'unknown':
      return { kind: 'unknown', why: 'nobody knows how far the next primary was when it was promoted' };
  }
}

/** A timeline has one primary, which may have been elected again. Where timelines are not known, only the term tells one from another. */
function isSameHistory(commit: Pick<UnansweredCommit, 'term' | 'timeline'>, { primary, term }: Topology): boolean {
  const timeline = primary.kind === 'open' ? primary.server.timeline : 0;
  return timeline === commit.timeline && (timeline !== 0 || term === commit.term);
}

/** The primary is the same. `now`: the life of the server that answers; `restart`: what the topology says of its last start. */
export function lookInLife({ id, life }: UnansweredCommit, now: ServerLife | null, restart: Restart | undefined): CommitLook {
  if (life === null) return { kind: 'unknown', why: 'the server had not told in time which of its lives this was' };
  // What it had not flushed when it ended is gone, and the IDs are given out again.
  if (now?.startedAtMs === life.startedAtMs)
    return now.countingSinceMs === life.countingSinceMs
      ? ASK
      : { kind: 'unknown', why: 'the server has crashed and come back by itself, and nobody knows what it had kept by then' };
  if (restart?.before !== life.startedAtMs) return WAIT;
  return BigInt(id) >= BigInt(restart.xidBoundary) ? ROLLED_BACK : ASK;
}
