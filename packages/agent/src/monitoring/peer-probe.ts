// Probes which other members this member can reach over TCP. The result goes into the member's report.
// `decideNextActions` uses it to distinguish a network partition from a slow server.

import { connect } from 'node:net';
import type { FailoverConfig, MemberId, MemberSpec, PeerReachability } from '@understudy/core/cluster';
import {
  addOutcomeToProbeHistory,
  computePeerProbeTimings,
  type PeerProbeHistory,
  type PeerProbeOutcome,
  summarizeReachability,
} from '@understudy/core/failover';

/** Error codes that mean that the machine did not respond or that there is no route to it. */
const UNREACHABLE_ERRORS: ReadonlySet<string | undefined> = new Set([
  'ETIMEDOUT',
  'EHOSTUNREACH',
  'ENETUNREACH',
  'EHOSTDOWN',
  'ENETDOWN',
]);
/**
 * Time limit for name resolution, as a multiple of the connect timeout. An attempt that exceeds the limit counts as a
 * local error, because slow DNS is no evidence that the other machine is down.
 */
const DNS_TIMEOUT_FACTOR = 4;

/**
 * Repeatedly connects to the other members' PostgreSQL ports. Probing runs only while at least one member is receiving
 * nothing from the primary (see `selectPeersToProbe`). A machine that is merely busy still responds, because its kernel
 * completes the handshake.
 */
export class PeerReachabilityProbe {
  readonly #config: FailoverConfig;
  readonly #onChange: () => void;
  #targets: readonly MemberSpec[] = [];
  #historyByMember = new Map<MemberId, PeerProbeHistory>();
  #timer: NodeJS.Timeout | null = null;

  constructor(config: FailoverConfig, onChange: () => void) {
    this.#config = config;
    this.#onChange = onChange;
  }

  /** Sets the members to probe. An empty list stops probing and discards the results. */
  setTargets(targets: readonly MemberSpec[]): void {
    this.#targets = targets;
    if (targets.length === 0) {
      if (this.#timer) clearInterval(this.#timer);
      this.#timer = null;
      this.#historyByMember = new Map();
    } else if (!this.#timer) {
      this.#timer = setInterval(() => this.#probeAll(), computePeerProbeTimings(this.#config).intervalMs);
      this.#probeAll();
    }
  }

  /**
   * Returns the probe results so far, or null while no member is being probed. `silentMs` is the time since the last
   * message from the primary, and is included in the result.
   */
  reachability(silentMs: number): PeerReachability | null {
    return this.#timer ? summarizeReachability(Math.round(silentMs), this.#historyByMember) : null;
  }

  #probeAll(): void {
    const historyByMember = this.#historyByMember;
    for (const { id, host, port } of this.#targets) {
      void probeTcpPort(host, port, computePeerProbeTimings(this.#config).timeoutMs).then(outcome => {
        historyByMember.set(id, addOutcomeToProbeHistory(historyByMember.get(id), outcome));
        if (historyByMember === this.#historyByMember) this.#onChange();
      });
    }
  }
}

/** Opens a TCP connection and closes it at once. PostgreSQL does not log such connections. Never rejects. */
export function probeTcpPort(host: string, port: number, timeoutMs: number): Promise<PeerProbeOutcome> {
  return new Promise(resolve => {
    const socket = connect({ host, port });
    const finish = (outcome: PeerProbeOutcome): void => {
      clearTimeout(timer);
      socket.destroy();
      resolve(outcome);
    };
    // If this process was stalled, the socket's result may already be pending. `setImmediate` lets the event loop
    // deliver that result before the timeout takes effect.
    const finishAfter = (outcome: PeerProbeOutcome, ms: number): NodeJS.Timeout =>
      setTimeout(() => setImmediate(() => finish(outcome)), ms);
    let timer = finishAfter('local-error', DNS_TIMEOUT_FACTOR * timeoutMs);
    socket.once('connectionAttempt', () => {
      clearTimeout(timer);
      timer = finishAfter('lost', timeoutMs);
    });
    socket.once('connect', () => finish('reached'));
    socket.once('error', (error: NodeJS.ErrnoException) =>
      finish(UNREACHABLE_ERRORS.has(error.code) ? 'lost' : error.code === 'ECONNREFUSED' ? 'refused' : 'local-error'),
    );
  });
}
