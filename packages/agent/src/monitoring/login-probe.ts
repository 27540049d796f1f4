// Tries a new login at a low rate. Observations use an open connection, which outlives the ability to open new ones.

import { findLoginFault, type LoginFault, type PostgresServer } from '@understudy/postgres/instance';

/** Each login makes the server start a process. */
const INTERVAL_MS = 10_000;
/** A client whose login fails ends idle mode, because the server logs the error. */
const IDLE_INTERVAL_MS = 20_000;
const SUSPECT_INTERVAL_MS = 1500;
/** A fault counts once this many logins in a row have found one. */
const CONFIRMING_LOGINS = 3;

/** Finds out whether one postmaster admits nobody because of a fault of its own. */
export class LoginProbe {
  readonly #server: PostgresServer;
  readonly #now: () => number;
  #endedAtMs: number;
  #failures: (LoginFault & { readonly sinceMs: number; readonly count: number }) | null = null;

  constructor(server: PostgresServer, now: () => number) {
    this.#server = server;
    this.#now = now;
    this.#endedAtMs = now();
  }

  /** The confirmed fault and how long it has lasted, or null. */
  get fault(): (LoginFault & { readonly forMs: number }) | null {
    if (this.#failures === null || this.#failures.count < CONFIRMING_LOGINS) return null;
    const { why, role, sinceMs } = this.#failures;
    return { why, role, forMs: Math.round(this.#now() - sinceMs) };
  }

  /** Never rejects. `isSuspect` shortens the interval, for a server that is likely to have a fault. */
  async runIfDue(isSuspect: boolean, isIdle: boolean): Promise<void> {
    const startMs = this.#now();
    const usualMs = isIdle ? IDLE_INTERVAL_MS : INTERVAL_MS;
    if (startMs - this.#endedAtMs < (isSuspect || this.#failures ? SUSPECT_INTERVAL_MS : usualMs)) return;
    this.#endedAtMs = Number.POSITIVE_INFINITY;
    const fault = await findLoginFault(this.#server);
    const { sinceMs = startMs, count = 0 } = this.#failures ?? {};
    this.#failures = fault && { ...fault, sinceMs, count: count + 1 };
    this.#endedAtMs = this.#now();
  }
}
