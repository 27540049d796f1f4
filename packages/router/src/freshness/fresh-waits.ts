// Wait queues for reads that cannot be routed yet. `FreshnessTracker` wakes them as the servers report their positions.

import { performance } from 'node:perf_hooks';
import type { Lsn } from '@understudy/core/cluster';
import { WaitingList } from '@understudy/core/routing';

type Wake = () => void;

/** Reads that wait for a probe of the primary to complete, or for a replica to reach their floor. A new position wakes only the reads that it satisfies. */
export class FreshWaits {
  readonly #floors: WaitingList<number, Wake>;
  readonly #replays: WaitingList<Lsn, Wake>;
  #shared: { readonly mark: number; readonly over: Promise<void> } | null = null;
  #timer: { readonly atMs: number; readonly handle: NodeJS.Timeout } | null = null;

  /** @param capacity Maximum number of waiters in each queue. Further reads simply wait for their timeout. */
  constructor(capacity: number) {
    this.#floors = new WaitingList(capacity);
    this.#replays = new WaitingList(capacity);
  }

  /** Number of waiting reads. */
  get size(): number {
    return this.#floors.size + this.#replays.size;
  }

  /** The lowest position that a read is waiting for, or null if no read waits for a replica. */
  get wantedLsn(): Lsn | null {
    return this.#replays.first;
  }

  /** Resolves when probe `probeId` has completed, on {@link wakeAll}, or on timeout. */
  floor(mark: number, timeoutMs: number): Promise<void> {
    return this.#wait(this.#floors, mark, timeoutMs);
  }

  /** Like {@link waitForProbe}, but reads that wait for the same probe share the first read's promise and timeout. The callers must check their condition again afterwards. */
  floorTogether(mark: number, timeoutMs: number): Promise<void> {
    if (this.#shared?.mark === mark) return this.#shared.over;
    const over = this.floor(mark, timeoutMs);
    this.#shared = { mark, over };
    void over.then(() => {
      if (this.#shared?.over === over) this.#shared = null;
    });
    return over;
  }

  /** Resolves when any replica has replayed up to `lsn`, on {@link wakeAll}, or on timeout. */
  replay(lsn: Lsn, timeoutMs: number): Promise<void> {
    return this.#wait(this.#replays, lsn, timeoutMs);
  }

  onFloor(answered: number): void {
    wake(this.#floors.advance(answered));
  }

  onReplay(lsn: Lsn): void {
    wake(this.#replays.advance(lsn));
  }

  /** Wakes all reads so that they are routed again. Called when the topology changes or the router stops. */
  wakeAll(): void {
    wake(this.#floors.drain());
    wake(this.#replays.drain());
  }

  #wait<K extends bigint | number>(list: WaitingList<K, Wake>, key: K, timeoutMs: number): Promise<void> {
    const deadlineMs = performance.now() + timeoutMs;
    return new Promise(resolve => {
      if (list.add({ key, deadlineMs, value: resolve })) this.#watch(deadlineMs);
      else setTimeout(resolve, timeoutMs).unref();
    });
  }

  /** A single timer, set to the earliest deadline, serves all waiters. */
  #watch(deadlineMs: number): void {
    if (this.#timer !== null && this.#timer.atMs <= deadlineMs) return;
    if (this.#timer !== null) clearTimeout(this.#timer.handle);
    // Waiting clients keep the process alive through their own connections. A timer that outlives them must not.
    const handle = setTimeout(() => this.#expire(), Math.max(0, deadlineMs - performance.now())).unref();
    this.#timer = { atMs: deadlineMs, handle };
  }

  #expire(): void {
    this.#timer = null;
    const now = performance.now();
    wake(this.#floors.expire(now));
    wake(this.#replays.expire(now));
    const next = Math.min(
      this.#floors.nextDeadlineMs() ?? Number.POSITIVE_INFINITY,
      this.#replays.nextDeadlineMs() ?? Number.POSITIVE_INFINITY,
    );
    if (next < Number.POSITIVE_INFINITY) this.#watch(next);
  }
}

function wake(waiters: readonly { readonly value: Wake }[]): void {
  for (const { value } of waiters) value();
}
