// The simulated counterpart of the agent's peer probes.

import type { MemberId, PeerReachability } from '../../../src/cluster/index.ts';
import {
  type AgentView,
  addOutcomeToProbeHistory,
  computePeerProbeTimings,
  type PeerProbeHistory,
  selectPeersToProbe,
  summarizeReachability,
} from '../../../src/failover/index.ts';
import type { SimAgent } from './agent.ts';

/** Finds out which members an agent can reach, by repeated connection attempts with a timeout. */
export class SimPeerProbe {
  readonly #agent: SimAgent;
  #probes = new Map<MemberId, PeerProbeHistory>();
  #isProbing = false;
  #probedAtMs = Number.NEGATIVE_INFINITY;
  lastMessageAtMs = 0;

  constructor(agent: SimAgent) {
    this.#agent = agent;
  }

  reset(): void {
    this.#probes = new Map();
    this.#isProbing = false;
    this.lastMessageAtMs = this.#agent.monotonicMs;
  }

  get silentMs(): number {
    const { monotonicMs, seen } = this.#agent;
    return monotonicMs - Math.max(this.lastMessageAtMs, seen.ruleAtMs);
  }

  get sight(): PeerReachability | null {
    return this.#isProbing ? summarizeReachability(this.silentMs, this.#probes) : null;
  }

  update(view: AgentView): void {
    const { world, monotonicMs } = this.#agent;
    const others = selectPeersToProbe(view, this.silentMs, monotonicMs);
    this.#isProbing = others.length > 0;
    if (!this.#isProbing) this.#probes = new Map();
    const { intervalMs } = computePeerProbeTimings(world.config);
    if (!this.#isProbing || monotonicMs - this.#probedAtMs < intervalMs) return;
    this.#probedAtMs = monotonicMs;
    for (const other of others) this.#probe(other);
  }

  #probe(other: MemberId): void {
    const agent = this.#agent;
    const { world, generation } = agent;
    const passes = (): boolean => world.network.isConnected(agent.id, other);
    const tookMs = world.random.between(0.3, 3) + 2 * world.network.slowMs;
    const { timeoutMs } = computePeerProbeTimings(world.config);
    const isLost = !passes() || tookMs > timeoutMs;
    world.events.after(isLost ? timeoutMs : tookMs, () => {
      if (agent.generation !== generation || !agent.isRunning || !this.#isProbing) return;
      // The kernel accepts connections even for a stopped process.
      const isListening = world.servers.get(other)!.process !== 'down';
      const outcome = isLost || !passes() ? 'lost' : isListening ? 'reached' : 'refused';
      this.#probes.set(other, addOutcomeToProbeHistory(this.#probes.get(other), outcome));
      agent.scheduleStep();
    });
  }
}
