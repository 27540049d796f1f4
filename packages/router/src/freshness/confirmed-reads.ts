// Ensures that the primary shows what a session has read on replicas, before the session uses the primary again. An
// UPDATE would otherwise miss a row that its client has just read; `CommitVisibility` explains why.
//
// Each replica's comparisons with the primary are numbered, and one covers all reads that ended before it began. A
// session therefore only remembers a number for each replica. A comparison follows any read in the background, so a
// session waits for one only just after its read, and the loss of a replica leaves few reads in doubt.

import { performance } from 'node:perf_hooks';
import type { MemberId } from '@understudy/core/cluster';
import type { CommitVisibility, VisibilityOutcome } from './commit-visibility.ts';
import type { PositionTracker } from './position-tracker.ts';
import type { ReplicaRun } from './replica-poll.ts';

const BACKGROUND_DELAY_MS = 100;
const BACKGROUND_TIMEOUT_MS = 5_000;

/** The comparisons of one run of a replica. Each field is the number of the latest with that outcome. */
interface Comparisons {
  readonly replica: ReplicaRun;
  begun: number;
  succeeded: number;
  failed: number;
  isScheduled: boolean;
}

/** By replica, the comparison that covers a session's reads there. Only `ConfirmedReads` changes it. */
export type UnconfirmedReads = Map<MemberId, { comparisons: Comparisons; needed: number }>;

export class ConfirmedReads {
  readonly #positions: Readonly<PositionTracker>;
  readonly #visibility: CommitVisibility;
  readonly #comparisons = new WeakMap<ReplicaRun, Comparisons>();

  constructor(positions: Readonly<PositionTracker>, visibility: CommitVisibility) {
    this.#positions = positions;
    this.#visibility = visibility;
  }

  /** Call this when a session's read on a replica has ended. */
  record(reads: UnconfirmedReads, member: MemberId): void {
    const replica = this.#positions.getReplicaRun(member);
    if (replica === null) return;
    let read = reads.get(member);
    if (read?.comparisons.replica !== replica) {
      const comparisons = this.#comparisons.getOrInsertComputed(replica, createComparisons);
      reads.set(member, (read = { comparisons, needed: 0 }));
    }
    read.needed = read.comparisons.begun + 1;
    if (!read.comparisons.isScheduled) this.#schedule(read.comparisons);
  }

  /** Call this if the session's transaction confirms a later read on this replica by itself. */
  forget(reads: UnconfirmedReads, member: MemberId): void {
    reads.delete(member);
  }

  /**
   * Returns true if the session must call {@link confirm} before it uses the primary. A read does not wait again for a
   * replica that is lost. A new primary shows all that has survived of the earlier terms.
   */
  isInDoubt(reads: UnconfirmedReads, mayWrite: boolean): boolean {
    const { term } = this.#positions.view.topology;
    for (const [member, { comparisons, needed }] of reads)
      if (comparisons.succeeded >= needed || comparisons.replica.term !== term) reads.delete(member);
      else if (mayWrite || comparisons.failed < needed) return true;
    return false;
  }

  /** Resolves to why the primary may lack a commit that the session has read, or to null. Never rejects. */
  async confirm(reads: UnconfirmedReads, deadlineAtMs: number): Promise<string | null> {
    const due = [...reads.values()].filter(({ comparisons, needed }) => comparisons.succeeded < needed);
    const outcomes = await Promise.all(due.map(({ comparisons }) => this.#compare(comparisons, deadlineAtMs)));
    return outcomes.find(outcome => outcome.kind === 'failed')?.reason ?? null;
  }

  #schedule(comparisons: Comparisons): void {
    comparisons.isScheduled = true;
    setTimeout(() => {
      comparisons.isScheduled = false;
      if (this.#isCurrent(comparisons)) void this.#compare(comparisons, performance.now() + BACKGROUND_TIMEOUT_MS);
    }, BACKGROUND_DELAY_MS).unref();
  }

  /** Comparisons would pile up on a primary that does not answer. */
  #isCurrent({ replica }: Comparisons): boolean {
    const { isStopped, view } = this.#positions;
    return !isStopped && view.outage.primaryAnswers && replica.term === view.topology.term;
  }

  async #compare(comparisons: Comparisons, deadlineAtMs: number): Promise<VisibilityOutcome> {
    const number = ++comparisons.begun;
    const outcome = await this.#visibility.confirm(comparisons.replica, deadlineAtMs);
    if (outcome.kind === 'visible') comparisons.succeeded = Math.max(comparisons.succeeded, number);
    if (outcome.kind === 'failed') comparisons.failed = Math.max(comparisons.failed, number);
    return outcome;
  }
}

function createComparisons(replica: ReplicaRun): Comparisons {
  return { replica, begun: 0, succeeded: 0, failed: 0, isScheduled: false };
}
