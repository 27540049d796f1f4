// Enforces the idle, idle-in-transaction and query timeouts of clients.

import { performance } from 'node:perf_hooks';
import {
  type CancelCause,
  idleInTransactionTimeoutError,
  idleSessionTimeoutError,
  type RouterFailure,
} from '../errors.ts';
import type { RouterOptions } from '../options.ts';

/** A client's current state: idle, idle in a transaction, or waiting for a response. */
export type ClientActivity = 'idle' | 'in-transaction' | 'active';

/** A client that is subject to timeouts. */
export interface ClientWithTimeouts {
  readonly activity: ClientActivity;
  /**
   * Number of requests received so far. The timeout restarts whenever this count changes, even if `activity` does not.
   */
  readonly requestCount: number;
  fail(failure: RouterFailure): void;
  cancel(cause: CancelCause): Promise<void>;
}

type TimeoutOptions = Pick<RouterOptions, 'idleTimeoutMs' | 'idleInTransactionTimeoutMs' | 'queryTimeoutMs'>;

function timeoutsByActivity({
  idleTimeoutMs,
  idleInTransactionTimeoutMs,
  queryTimeoutMs,
}: TimeoutOptions): Readonly<Record<ClientActivity, number>> {
  return { idle: idleTimeoutMs, 'in-transaction': idleInTransactionTimeoutMs, active: queryTimeoutMs };
}

interface ObservedActivity {
  activity: ClientActivity;
  requestCount: number;
  timeoutStartMs: number;
}

const MAX_SWEEP_INTERVAL_MS = 1_000;
const MIN_SWEEP_INTERVAL_MS = 20;

/**
 * Checks all clients periodically, so that timeouts add no cost per statement. The interval is a quarter of the
 * shortest timeout, clamped between 20 ms and one second.
 */
export class ClientTimeoutEnforcer {
  readonly #options: TimeoutOptions;
  readonly #clients: () => Iterable<ClientWithTimeouts>;
  readonly #observations = new WeakMap<ClientWithTimeouts, ObservedActivity>();
  #timer: NodeJS.Timeout | null = null;

  constructor(options: TimeoutOptions, clients: () => Iterable<ClientWithTimeouts>) {
    this.#options = options;
    this.#clients = clients;
  }

  /** Starts the periodic check, or restarts it after the options have changed. */
  start(): void {
    this.stop();
    const enabledTimeoutsMs = Object.values(timeoutsByActivity(this.#options)).filter(timeoutMs => timeoutMs > 0);
    if (enabledTimeoutsMs.length === 0) return;
    const intervalMs = Math.max(
      MIN_SWEEP_INTERVAL_MS,
      Math.min(MAX_SWEEP_INTERVAL_MS, ...enabledTimeoutsMs.map(timeoutMs => timeoutMs / 4)),
    );
    this.#timer = setInterval(() => this.sweep(performance.now()), intervalMs);
    this.#timer.unref();
  }

  stop(): void {
    if (this.#timer !== null) clearInterval(this.#timer);
    this.#timer = null;
  }

  sweep(nowMs: number): void {
    const timeouts = timeoutsByActivity(this.#options);
    for (const client of this.#clients()) {
      const { activity, requestCount } = client;
      const previous = this.#observations.get(client);
      if (previous === undefined || previous.activity !== activity || previous.requestCount !== requestCount) {
        this.#observations.set(client, { activity, requestCount, timeoutStartMs: nowMs });
        continue;
      }
      const timeoutMs = timeouts[activity];
      if (timeoutMs === 0 || nowMs - previous.timeoutStartMs < timeoutMs) continue;
      // If the statement survives the cancel, it is cancelled again after another timeout.
      previous.timeoutStartMs = nowMs;
      enforceTimeout(client, activity);
    }
  }
}

function enforceTimeout(client: ClientWithTimeouts, activity: ClientActivity): void {
  switch (activity) {
    case 'idle':
      client.fail(idleSessionTimeoutError());
      return;
    case 'in-transaction':
      client.fail(idleInTransactionTimeoutError());
      return;
    case 'active':
      void client.cancel('statement timeout').catch(() => undefined);
      return;
    default:
      activity satisfies never;
  }
}
