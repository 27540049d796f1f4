// Probes which other members this one can reach over TCP. The result goes into the member's report, where `decide` uses it to distinguish a network partition from a slow server.

import { connect } from 'node:net';
import type { FailoverConfig, MemberId, MemberSpec, Sight } from '@understudy/core/cluster';
import { type AttemptOutcome, type Attempts, lookoutTimes, noteAttempt, sightOf } from '@understudy/core/failover';

/** Error codes that mean that the machine did not respond or that there is no route to it. */
const LOST: ReadonlySet<string | undefined> = new Set(['ETIMEDOUT', 'EHOSTUNREACH', 'ENETUNREACH', 'EHOSTDOWN', 'ENETDOWN']);
/** Name resolution may take this many times the connect timeout. After that the attempt is dropped, since slow DNS is no evidence about the machine. */
const RESOLVE_LIMITS = 4;

/** Connects to the other members' PostgreSQL ports for as long as some member receives nothing from the primary (see `lookoutFor`). A machine that is merely busy still responds, because its kernel completes the handshake. */
export class Lookout {
  readonly #config: FailoverConfig;
  readonly #onNews: () => void;
  #targets: readonly MemberSpec[] = [];
  #attempts = new Map<MemberId, Attempts>();
  #timer: NodeJS.Timeout | null = null;

  constructor(config: FailoverConfig, onNews: () => void) {
    this.#config = config;
    this.#onNews = onNews;
  }

  /** Sets the members to probe. An empty list stops probing and discards the results. */
  watch(targets: readonly MemberSpec[]): void {
    this.#targets = targets;
    if (targets.length === 0) {
      if (this.#timer) clearInterval(this.#timer);
      this.#timer = null;
      this.#attempts = new Map();
    } else if (!this.#timer) {
      this.#timer = setInterval(() => this.#round(), lookoutTimes(this.#config).intervalMs);
      this.#round();
    }
  }

  /** Returns the probe results so far, or null while no member is being probed. */
  sight(silentMs: number): Sight | null {
    return this.#timer ? sightOf(Math.round(silentMs), this.#attempts) : null;
  }

  #round(): void {
    const attempts = this.#attempts;
    for (const { id, host, port } of this.#targets) {
      void attemptToConnect(host, port, lookoutTimes(this.#config).limitMs).then(outcome => {
        attempts.set(id, noteAttempt(attempts.get(id), outcome));
        if (attempts === this.#attempts) this.#onNews();
      });
    }
  }
}

/** Opens a TCP connection and closes it at once. PostgreSQL does not log such connections. Never rejects. */
export function attemptToConnect(host: string, port: number, limitMs: number): Promise<AttemptOutcome> {
  return new Promise(resolve => {
    const socket = connect({ host, port });
    const settle = (outcome: AttemptOutcome): void => {
      clearTimeout(timer);
      socket.destroy();
      resolve(outcome);
    };
    // If this process was stalled, the result may already be pending. `setImmediate` lets the event loop deliver it before the timeout takes effect.
    const expires = (outcome: AttemptOutcome, ms: number): NodeJS.Timeout => setTimeout(() => setImmediate(() => settle(outcome)), ms);
    let timer = expires('untried', RESOLVE_LIMITS * limitMs);
    socket.once('connectionAttempt', () => {
      clearTimeout(timer);
      timer = expires('lost', limitMs);
    });
    socket.once('connect', () => settle('reached'));
    socket.once('error', (error: NodeJS.ErrnoException) =>
      settle(LOST.has(error.code) ? 'lost' : error.code === 'ECONNREFUSED' ? 'refused' : 'untried'),
    );
  });
}
