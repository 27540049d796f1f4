// Detects a proxy process or worker thread whose event loop has stopped, because of an endless loop, a blocked system
// call or a stop signal.

import { readCpuWaitMs } from '@understudy/os';

const PING_INTERVAL_MS = 1000;
/** After this much counted silence (see {@link countedSilenceMs}), the thread is reported as unresponsive. */
const UNRESPONSIVE_AFTER_MS = 3000;
/** After this much counted silence, the thread is considered hung. */
const HUNG_AFTER_MS = 10_000;
/** The limit before the first response. A thread that loads its modules waits for the disk and for other threads. */
const HUNG_AT_STARTUP_AFTER_MS = 30_000;
/** The share of time that counts if it is unknown how long the thread waited for a CPU. */
const UNKNOWN_CPU_WAIT_WEIGHT = 1 / 4;

/**
 * Returns how much of a time span without a response counts towards a hang, in milliseconds. A thread that is waiting
 * for a CPU is not at fault, and its replacement would wait too. A span beyond two ping intervals means that the
 * watchdog itself was not running, and a response may be waiting to be read.
 */
export function countedSilenceMs(spanMs: number, cpuWaitMs: number | null): number {
  const ownMs = cpuWaitMs === null ? spanMs * UNKNOWN_CPU_WAIT_WEIGHT : spanMs - cpuWaitMs;
  return Math.min(ownMs, 2 * PING_INTERVAL_MS);
}

export interface WatchdogOptions {
  readonly ping: () => void;
  /** Called each time that the time limit has passed without a response. `count` is 1 for the first call. */
  readonly onHung: (count: number) => void;
}

/** Pings one thread until `stop` is called, and measures how long the thread has not responded. */
export class Watchdog {
  readonly #options: WatchdogOptions;
  readonly #timer: NodeJS.Timeout;
  /** The thread's path below /proc, from its last response. */
  #task: string | null = null;
  #hungAfterMs = HUNG_AT_STARTUP_AFTER_MS;
  /** The last check, if the ping that followed it has no response yet. */
  #unanswered: { readonly atMs: number; readonly cpuWaitMs: number | null } | null = null;
  #silenceMs = 0;
  #hungCount = 0;

  constructor(options: WatchdogOptions) {
    this.#options = options;
    this.#timer = setInterval(() => this.#check(), PING_INTERVAL_MS).unref();
  }

  get isUnresponsive(): boolean {
    return this.#hungCount > 0 || this.#silenceMs >= UNRESPONSIVE_AFTER_MS;
  }

  onResponse(task: string | null): void {
    this.#task = task;
    this.#hungAfterMs = HUNG_AFTER_MS;
    this.#unanswered = null;
    this.#silenceMs = 0;
  }

  stop(): void {
    clearInterval(this.#timer);
  }

  #check(): void {
    const { ping, onHung } = this.#options;
    const previous = this.#unanswered;
    const atMs = performance.now();
    const cpuWaitMs = this.#task === null ? null : readCpuWaitMs(this.#task);
    this.#unanswered = { atMs, cpuWaitMs };
    if (previous !== null) {
      // The kernel adds a wait to the counter only when the wait ends, so one span can correct an earlier one.
      const waitedMs = cpuWaitMs === null || previous.cpuWaitMs === null ? null : cpuWaitMs - previous.cpuWaitMs;
      this.#silenceMs += countedSilenceMs(atMs - previous.atMs, waitedMs);
    }
    if (this.#silenceMs < this.#hungAfterMs) return ping();
    this.#silenceMs = 0;
    onHung(++this.#hungCount);
  }
}
