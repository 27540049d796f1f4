// Advances the sequences of an elected primary while its replicas connect, and reports whatever was left out.
//
// The term (election epoch) is not established before this work has ended, so routers cannot use the primary yet. An
// agent that finds a term that is not established does the work again, which covers a crash of the agent or the server.

import { formatDuration } from '@understudy/core/cluster';
import { raceTimeout } from '@understudy/os';
import { advanceSequences } from '@understudy/postgres/instance';
import type { ActionContext } from './context.ts';

/** A database is left out if a login or a batch of its sequences takes longer than this. */
const STEP_TIMEOUT_MS = 10_000;
/** Clients wait at most this long for the sequences, which is less than the default of `proxy.holdTimeoutMs`. */
const MAX_WAIT_MS = 20_000;

type Context = Pick<ActionContext, 'member' | 'server' | 'emit' | 'log' | 'now' | 'wake'>;

/** One run on one postmaster. It starts when `promotion` resolves, and ends without an event if that fails. */
export class SequenceAdvance {
  readonly #context: Context;
  readonly #abortController = new AbortController();
  #isAwaited = true;
  #firstOpenXid: string | null = null;
  /** Resolves when the work has ended, and never rejects. */
  readonly ended: Promise<void>;

  constructor(context: Context, promotion: Promise<unknown>, maxWaitMs: number = MAX_WAIT_MS) {
    this.#context = context;
    this.ended = this.#run(promotion, maxWaitMs);
  }

  /** True while clients must wait for the work. */
  get isAwaited(): boolean {
    return this.#isAwaited;
  }

  /** See `AdvancedSequences.firstOpenXid`. Null also if the work has not ended while clients were waiting. */
  get firstOpenXid(): string | null {
    return this.#firstOpenXid;
  }

  abort(): void {
    this.#abortController.abort();
  }

  async #run(promotion: Promise<unknown>, maxWaitMs: number): Promise<void> {
    const { member, wake } = this.#context;
    const work = this.#advance(promotion);
    await promotion.catch(() => this.abort());
    const result = await raceTimeout(work, maxWaitMs);
    if (result === null)
      this.#warn(
        `The sequences on ${member} were not all advanced within ${formatDuration(maxWaitMs)}, and clients wait no longer. The work continues.`,
      );
    this.#firstOpenXid = result?.firstOpenXid ?? null;
    this.#isAwaited = false;
    wake();
    await work;
  }

  async #advance(promotion: Promise<unknown>): Promise<{ readonly firstOpenXid: string | null }> {
    const { member, server, log, now } = this.#context;
    const startMs = now();
    try {
      const options = { timeoutMs: STEP_TIMEOUT_MS, signal: this.#abortController.signal };
      const { omittedCount, omittedExamples, firstOpenXid } = await advanceSequences(
        server.endpoint,
        options,
        promotion,
      );
      log(`the sequences were advanced after ${Math.round(now() - startMs)} ms`);
      const more = omittedCount > omittedExamples.length ? `; and ${omittedCount - omittedExamples.length} more` : '';
      if (omittedCount > 0)
        this.#warn(`Some sequences on ${member} were not advanced (${omittedExamples.join('; ')}${more}).`);
      return { firstOpenXid };
    } catch (error) {
      this.#warn(`The sequences on ${member} could not be advanced: ${(error as Error).message}.`);
      return { firstOpenXid: null };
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
