// Wait queues for reads that cannot be routed yet. `PositionTracker` wakes the reads as the servers report their WAL
// positions.

import { performance } from 'node:perf_hooks';
import type { Lsn } from '@understudy/core/cluster';
import { WaitQueue } from '@understudy/core/routing';

type WakeCallback = () => void;

/**
 * Holds reads until one of two events occurs:
 *
 * - A probe completes. A probe is a query for the primary's WAL position.
 * - A replica reaches the minimum LSN that the read must see.
 *
 * An event wakes only the reads that wait for that probe or LSN, or for an earlier one.
 */
export class ReadWaiters {
  readonly #probeWaiters: WaitQueue<number, WakeCallback>;
  readonly #replayWaiters: WaitQueue<Lsn, WakeCallback>;
  #sharedWait: { readonly probeId: number; readonly timeoutMs: number; readonly done: Promise<void> } | null = null;
  #timer: { readonly atMs: number; readonly handle: NodeJS.Timeout } | null = null;

  /**
   * @param capacity Maximum number of waiters in each queue. When a queue is full, a further read is woken only by its
   *   timeout.
   */
  constructor(capacity: number) {
    this.#probeWaiters = new WaitQueue(capacity);
    this.#replayWaiters = new WaitQueue(capacity);
  }

  /** Number of waits. A shared one counts once. */
  get size(): number {
    return this.#probeWaiters.size + this.#replayWaiters.size;
  }

  /** The lowest position that a read is waiting for, or null if no read waits for a replica. */
  get lowestAwaitedLsn(): Lsn | null {
    return this.#replayWaiters.smallestKey;
  }

  get highestAwaitedLsn(): Lsn | null {
    return this.#replayWaiters.largestKey;
  }

  /**
   * Resolves when probe `probeId` has completed, on {@link wakeAll}, or on timeout. Consecutive reads with the same
   * arguments share the first one's promise and deadline, so a read must check whether the probe has completed.
   */
  waitForProbe(probeId: number, timeoutMs: number): Promise<void> {
    if (this.#sharedWait?.probeId !== probeId || this.#sharedWait.timeoutMs !== timeoutMs)
      this.#sharedWait = { probeId, timeoutMs, done: this.#wait(this.#probeWaiters, probeId, timeoutMs) };
    return this.#sharedWait.done;
  }

  /** Resolves when any replica has replayed up to `lsn`, on {@link wakeAll}, or on timeout. */
  waitForReplay(lsn: Lsn, timeoutMs: number): Promise<void> {
    return this.#wait(this.#replayWaiters, lsn, timeoutMs);
  }

  onProbeResult(completedProbeId: number): void {
    this.#wake(this.#probeWaiters.takeReached(completedProbeId));
  }

  onReplay(lsn: Lsn): void {
    this.#wake(this.#replayWaiters.takeReached(lsn));
  }

  /** Wakes all reads so that they are routed again. Called when the topology changes or the router stops. */
  wakeAll(): void {
    this.#wake(this.#probeWaiters.takeAll());
    this.#wake(this.#replayWaiters.takeAll());
  }

  #wait<K extends bigint | number>(queue: WaitQueue<K, WakeCallback>, key: K, timeoutMs: number): Promise<void> {
    const expiresAtMs = performance.now() + timeoutMs;
    return new Promise(resolve => {
      if (queue.add({ key, expiresAtMs, value: resolve })) this.#armTimer(expiresAtMs);
      else setTimeout(() => this.#wake([{ value: resolve }]), timeoutMs).unref();
    });
  }

  #wake(waiters: readonly { readonly value: WakeCallback }[]): void {
    if (waiters.length > 0) this.#sharedWait = null;
    for (const { value } of waiters) value();
  }

  /** A single timer, set to the earliest deadline, serves all waiters. */
  #armTimer(expiresAtMs: number): void {
    if (this.#timer !== null && this.#timer.atMs <= expiresAtMs) return;
    if (this.#timer !== null) clearTimeout(this.#timer.handle);
    // The timer may outlive the waiters, so it must not keep the process alive. While clients are waiting, their own
    // connections keep the process alive.
    const handle = setTimeout(() => this.#expire(), Math.max(0, expiresAtMs - performance.now())).unref();
    this.#timer = { atMs: expiresAtMs, handle };
  }

  #expire(): void {
    this.#timer = null;
    const now = performance.now();
    this.#wake(this.#probeWaiters.takeExpired(now));
    this.#wake(this.#replayWaiters.takeExpired(now));
    const next = Math.min(
      this.#probeWaiters.nextDeadlineMs() ?? Number.POSITIVE_INFINITY,
      this.#replayWaiters.nextDeadlineMs() ?? Number.POSITIVE_INFINITY,
    );
    if (next < Number.POSITIVE_INFINITY) this.#armTimer(next);
  }
}
