// Runs a router's periodic work on one timer, which slows down while no client does anything. Waking up costs an idle
// process more than the work itself.

export const TICK_MS = 200;
/** Replicas must still be polled often enough to count as healthy. */
const IDLE_TICK_MS = 1_000;
const TICKS_UNTIL_IDLE = 25;

export class BackgroundTimer {
  readonly #tasks = new Map<() => unknown, { readonly intervalMs: number; sinceMs: number; isRunning: boolean }>();
  #timer: NodeJS.Timeout | undefined;
  #quietTicks = 0;

  get isIdle(): boolean {
    return this.#quietTicks >= TICKS_UNTIL_IDLE;
  }

  /**
   * Runs `task` every `intervalMs`, or at each tick if those are rarer, until the returned function is called. A task
   * that returns a promise is skipped until that has settled.
   */
  repeat(task: () => unknown, intervalMs: number = TICK_MS): () => void {
    this.#tasks.set(task, { intervalMs, sinceMs: 0, isRunning: false });
    if (this.#tasks.size === 1) this.#restart();
    return () => {
      if (this.#tasks.delete(task) && this.#tasks.size === 0) this.#restart();
    };
  }

  /** Call this for each request, and regularly while a client has work in progress. */
  recordActivity(): void {
    const wasIdle = this.#quietTicks >= TICKS_UNTIL_IDLE;
    this.#quietTicks = 0;
    if (wasIdle) this.#restart();
  }

  #restart(): void {
    clearInterval(this.#timer);
    const tickMs = this.isIdle ? IDLE_TICK_MS : TICK_MS;
    if (this.#tasks.size > 0) this.#timer = setInterval(() => this.#tick(tickMs), tickMs).unref();
  }

  #tick(tickMs: number): void {
    if (++this.#quietTicks === TICKS_UNTIL_IDLE) this.#restart();
    for (const [task, state] of this.#tasks) {
      if (state.isRunning || (state.sinceMs += tickMs) < state.intervalMs) continue;
      state.sinceMs = 0;
      const result = task();
      state.isRunning = result instanceof Promise;
      if (result instanceof Promise) void result.finally(() => (state.isRunning = false));
    }
  }
}
