// Advances the sequences of an elected primary, and reports the progress and whatever was left out.
//
// Routers use the primary meanwhile, but hold the writes to a database that is not ready. The rule records the work
// until it has finished, so that it is done again after a crash of the agent or the server, or by the next primary.

import {
  type AgentXids,
  addToXidRanges,
  findSequenceSkipDoubt,
  formatDuration,
  type SequenceAdvanceProgress,
  type SequenceAdvanceScope,
} from '@understudy/core/cluster';
import { raceTimeout } from '@understudy/os';
import { advanceSequences } from '@understudy/postgres/instance';
import type { ActionContext } from './context.ts';

/** A database is left out if a login or a batch of its sequences takes longer than this. */
const STEP_TIMEOUT_MS = 10_000;
/** Clients wait at most this long for one database or for all, which is less than the default `proxy.holdTimeoutMs`. */
const MAX_WAIT_MS = 20_000;
/** Limits the size of a report. Only clients' transactions split a range, and replays precede a router's other work. */
const MAX_XID_RANGES = 64;
/** The reports show the transaction IDs for this long after the work, for the replays that are late. */
const XIDS_REPORTED_FOR_MS = 60_000;

type Context = Pick<ActionContext, 'member' | 'server' | 'clusterState' | 'emit' | 'log' | 'now' | 'wake'>;

/** One run on one postmaster. It starts when `promotion` resolves, and ends without an event if that fails. */
export class SequenceAdvance {
  readonly #context: Context;
  readonly #abortController = new AbortController();
  #state: 'starting' | 'unfinished' | 'finished' = 'starting';
  #isAwaited = true;
  readonly #maxWaitMs: number;
  readonly #readyDatabases = new Set<string>();
  #xids: TransactionIdLog | null = null;
  #endedAtMs: number | null = null;
  /** Resolves when the work has ended, and never rejects. */
  readonly ended: Promise<void>;

  constructor(
    context: Context,
    scope: SequenceAdvanceScope,
    promotion: Promise<unknown>,
    maxWaitMs: number = MAX_WAIT_MS,
  ) {
    this.#context = context;
    this.#maxWaitMs = maxWaitMs;
    this.ended = this.#run(scope, promotion);
  }

  /** See `LocalAgentState.sequenceAdvance`. Work that has failed as a whole, or was aborted, stays `unfinished`. */
  get state(): 'starting' | 'unfinished' | 'finished' {
    return this.#state;
  }

  /** True while the clients that cannot ask for their database must wait for all. */
  get isAwaited(): boolean {
    return this.#isAwaited;
  }

  /** Null once routers need not hold anything for the work. */
  get progress(): SequenceAdvanceProgress | null {
    return this.#isAwaited || this.#endedAtMs === null ? { readyDatabases: [...this.#readyDatabases] } : null;
  }

  /** The first transaction ID (xid8, in decimal) since the start of the work that is not known to be one of its own. */
  get firstOpenXid(): string | null {
    return this.#xids?.firstOtherXid ?? null;
  }

  get agentXids(): AgentXids | null {
    if (this.#xids === null) return null;
    const { ranges, incompleteFrom, isFull } = this.#xids;
    if (this.#endedAtMs !== null)
      return this.#context.now() - this.#endedAtMs < XIDS_REPORTED_FOR_MS ? { ranges } : null;
    return isFull ? { ranges } : { ranges, incompleteFrom: String(incompleteFrom) };
  }

  /** Call this only if the server is about to stop, because clients go on waiting. */
  abort(): void {
    this.#abortController.abort();
  }

  async #run(scope: SequenceAdvanceScope, promotion: Promise<unknown>): Promise<void> {
    const { member, now } = this.#context;
    const maxWaitMs = this.#maxWaitMs;
    const work = this.#advance(scope, promotion);
    await promotion.catch(() => this.abort());
    if ((await raceTimeout(work, maxWaitMs)) === null) {
      this.#warn(
        `The sequences on ${member} were not all advanced within ${formatDuration(maxWaitMs)}, and clients that bypass the routers wait no longer. The work continues.`,
      );
      this.#state = 'unfinished';
      this.#releaseClients();
    }
    this.#state = await work;
    this.#endedAtMs = now();
    this.#releaseClients();
  }

  #releaseClients(): void {
    if (!this.#abortController.signal.aborted) this.#isAwaited = false;
    this.#context.wake();
  }

  async #advance(scope: SequenceAdvanceScope, promotion: Promise<unknown>): Promise<'finished' | 'unfinished'> {
    const { member, server, clusterState, emit, log, now, wake } = this.#context;
    const { signal } = this.#abortController;
    const startMs = now();
    const requestedAtMs = new Map<string, number>();
    const markReady = (oid: string): void => {
      this.#readyDatabases.add(oid);
      wake();
    };
    const observer = {
      onStart: (nextXid: bigint) => {
        this.#xids = new TransactionIdLog(nextXid);
        this.#state = 'unfinished';
        wake();
      },
      onTransaction: (xid: Promise<bigint>) => void this.#xids?.record(xid),
      onReady: markReady,
      onPending: (oid: string, name: string) => {
        if (!requestedAtMs.has(oid)) requestedAtMs.set(oid, now());
        if (this.#readyDatabases.has(oid) || now() - requestedAtMs.get(oid)! < this.#maxWaitMs) return;
        this.#warn(
          `The sequences of the database ${name} on ${member} were not advanced within ${formatDuration(this.#maxWaitMs)}, and its clients wait no longer. The work continues.`,
        );
        markReady(oid);
      },
    };
    try {
      const options = { scope, timeoutMs: STEP_TIMEOUT_MS, signal, observer };
      const { hasSkipped, omittedCount, omittedExamples } = await advanceSequences(server.endpoint, options, promotion);
      signal.throwIfAborted();
      log(`the sequences (${scope}) were advanced after ${Math.round(now() - startMs)} ms`);
      const more = omittedCount > omittedExamples.length ? `; and ${omittedCount - omittedExamples.length} more` : '';
      if (omittedCount > 0)
        this.#warn(
          `Some sequences on ${member} were not advanced, or not far enough (${omittedExamples.join('; ')}${more}).`,
        );
      const doubt = scope === 'all' && hasSkipped ? findSequenceSkipDoubt(clusterState()?.history.at(-1)) : null;
      if (doubt !== null)
        emit(
          'sequences-not-advanced',
          `The sequences on ${member} have skipped what all connections of the old primary can draw while their commits wait. It may have handed out more, because ${doubt}. Those values would be repeated.`,
        );
      return 'finished';
    } catch (error) {
      this.#warn(`The sequences on ${member} could not be advanced: ${(error as Error).message}.`);
      return 'unfinished';
    }
  }

  #warn(problem: string): void {
    if (this.#abortController.signal.aborted) return;
    this.#context.emit(
      'sequences-not-advanced',
      `${problem} A sequence that was not advanced may repeat values that the old primary handed out last.`,
    );
  }
}

/** Collects the IDs of transactions that begin concurrently. See `AgentXids`. */
class TransactionIdLog {
  readonly #startXid: bigint;
  readonly #unanswered = new Set<Promise<bigint>>();
  ranges: AgentXids['ranges'] = [];
  incompleteFrom: bigint;

  constructor(startXid: bigint) {
    this.#startXid = this.incompleteFrom = startXid;
  }

  get isFull(): boolean {
    return this.ranges.length >= MAX_XID_RANGES;
  }

  get firstOtherXid(): string {
    const [range] = this.ranges;
    return String(range?.[0] === String(this.#startXid) ? BigInt(range[1]) + 1n : this.#startXid);
  }

  async record(answer: Promise<bigint>): Promise<void> {
    this.#unanswered.add(answer);
    const xid = await answer.catch(() => null);
    this.#unanswered.delete(answer);
    if (xid === null || this.isFull) return;
    this.ranges = addToXidRanges(this.ranges, xid);
    // Only a transaction that has begun already can have a lower ID.
    await Promise.allSettled(this.#unanswered);
    if (xid >= this.incompleteFrom) this.incompleteFrom = xid + 1n;
  }
}
