// Enforces the idle, idle-in-transaction and query timeouts of clients.

import { performance } from 'node:perf_hooks';
import { idleInTransactionTooLong, idleTooLong, type RouterFailure } from '../errors.ts';
import type { RouterOptions } from '../options.ts';

/** A client's current state: idle, idle in a transaction, or waiting for a response. */
export type Activity = 'idle' | 'in-transaction' | 'active';

/** A client that is subject to timeouts. */
export interface TimedClient {
  readonly activity: Activity;
  /** Number of requests received so far. A change restarts the timeout even if the activity is the same. */
  readonly unitsSent: number;
  fail(failure: RouterFailure): void;
  cancel(): Promise<void>;
}

type TimeLimitOptions = Pick<RouterOptions, 'idleTimeoutMs' | 'idleInTransactionTimeoutMs' | 'queryTimeoutMs'>;

function limitsOf({ idleTimeoutMs, idleInTransactionTimeoutMs, queryTimeoutMs }: TimeLimitOptions): Readonly<Record<Activity, number>> {
  return { idle: idleTimeoutMs, 'in-transaction': idleInTransactionTimeoutMs, active: queryTimeoutMs };
}

interface Seen {
  activity: Activity;
  unitsSent: number;
  sinceMs: number;
}

const MAX_SWEEP_MS = 1_000;
const MIN_SWEEP_MS = 20;

/** Checks all clients periodically, so that timeouts add no cost per statement. The interval is a quarter of the shortest timeout, and at most one second. */
export class TimeLimits {
  readonly #options: TimeLimitOptions;
  readonly #clients: () => Iterable<TimedClient>;
  readonly #seen = new WeakMap<TimedClient, Seen>();
  #timer: NodeJS.Timeout | null = null;

  constructor(options: TimeLimitOptions, clients: () => Iterable<TimedClient>) {
    this.#options = options;
    this.#clients = clients;
  }

  /** Starts the periodic check, or restarts it after the options have changed. */
  start(): void {
    this.stop();
    const set = Object.values(limitsOf(this.#options)).filter(limitMs => limitMs > 0);
    if (set.length === 0) return;
    const everyMs = Math.max(MIN_SWEEP_MS, Math.min(MAX_SWEEP_MS, ...set.map(limitMs => limitMs / 4)));
    this.#timer = setInterval(() => this.sweep(performance.now()), everyMs);
    this.#timer.unref();
  }

  stop(): void {
    if (this.#timer !== null) clearInterval(this.#timer);
    this.#timer = null;
  }

  sweep(nowMs: number): void {
    const limits = limitsOf(this.#options);
    for (const client of this.#clients()) {
      const { activity, unitsSent } = client;
      const seen = this.#seen.get(client);
      if (seen === undefined || seen.activity !== activity || seen.unitsSent !== unitsSent) {
        this.#seen.set(client, { activity, unitsSent, sinceMs: nowMs });
        continue;
      }
      const limitMs = limits[activity];
      if (limitMs === 0 || nowMs - seen.sinceMs < limitMs) continue;
      // If the statement survives the cancel, it is cancelled again after another timeout.
      seen.sinceMs = nowMs;
      act(client, activity);
    }
  }
}

function act(client: TimedClient, activity: Activity): void {
  switch (activity) {
    case 'idle':
      client.fail(idleTooLong());
      return;
    case 'in-transaction':
      client.fail(idleInTransactionTooLong());
      return;
    case 'active':
      void client.cancel().catch(() => undefined);
      return;
    default:
      activity satisfies never;
  }
}
