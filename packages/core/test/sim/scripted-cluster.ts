// A step-by-step interface to the simulator, for the hand-written scenarios.

import { expect } from 'vitest';
import type { ClusterState, DurabilitySettings, MemberId } from '../../src/cluster/index.ts';
import type { SimAgent } from './cluster/agent.ts';
import type { SimPostgres } from './cluster/postgres.ts';
import { type FaultKind, healAllFaults, injectFault } from './faults.ts';
import { SimWorld, type SimWorldOptions } from './world.ts';

export const QUORUM: DurabilitySettings = {
  mode: 'quorum',
  acks: 1,
  whenAlone: 'continue',
  acksFrom: 'any-zone',
  maxLossBytes: 1 << 20,
};

/** A simulated cluster that a test drives step by step. All invariants are checked throughout. */
export class ScriptedCluster {
  readonly world: SimWorld;

  constructor(options: Partial<SimWorldOptions> & { readonly durability?: DurabilitySettings } = {}) {
    this.world = new SimWorld({ seed: 7, members: 3, durability: QUORUM, fromScratch: false, ...options });
    if (!options.fromScratch && !options.standby) this.waitUntilHealthy(5000);
  }

  get state(): ClusterState {
    return this.world.store.state;
  }

  get primary(): MemberId {
    return this.state.rule!.primary;
  }

  get term(): number {
    return this.state.rule!.term;
  }

  server(id: MemberId): SimPostgres {
    return this.world.servers.get(id)!;
  }

  agent(id: MemberId): SimAgent {
    return this.world.agents.get(id)!;
  }

  get alarms(): readonly string[] {
    return [...this.world.agents.values()].flatMap(agent => (agent.isRunning ? agent.alarms : []));
  }

  /** Injects a fault into one member, and ends it after `forMs`. */
  inject(id: MemberId, kind: FaultKind, forMs = 1e9, other: MemberId = id): void {
    const index = (member: MemberId): number => [...this.world.agents.keys()].indexOf(member);
    injectFault(this.world, { atMs: 0, kind, target: index(id), other: index(other), forMs });
  }

  advance(ms: number): void {
    this.world.run(ms);
  }

  /** Runs until the condition holds, and returns the virtual time that this took. */
  waitFor(what: string, condition: () => boolean, withinMs = 10_000): number {
    const fromMs = this.world.now;
    expect(this.world.runUntil(condition, withinMs), `${what} within ${withinMs} ms`).toBe(true);
    return this.world.now - fromMs;
  }

  waitUntilHealthy(withinMs = 60_000): void {
    this.waitFor('healthy', () => this.world.findHealthProblem() === null, withinMs);
  }

  healAndRecover(): void {
    healAllFaults(this.world);
    this.waitUntilHealthy();
  }

  /** Runs until a new primary accepts writes, and returns the virtual time that this took. */
  waitForFailover(withinMs = 10_000): number {
    const { term } = this;
    return this.waitFor('a new primary', () => this.term > term && this.isOpen, withinMs);
  }

  get isOpen(): boolean {
    return (
      this.world.activePrimary !== null &&
      this.agent(this.primary).open?.confirmed === true &&
      this.agent(this.primary).open?.term === this.term
    );
  }

  /** Commits one write on the given server. The result's `acknowledged` is set later, if ever. */
  write(id: MemberId): { acknowledged: boolean } {
    const result = { acknowledged: false };
    const server = this.server(id);
    const accepted = server.commit(() => {
      result.acknowledged = true;
      this.world.checks.acknowledge(record, server, true);
    });
    const record = server.wal.at(-1)!;
    expect(accepted, `${id} accepts a write`).toBe(true);
    return result;
  }

  request(kind: 'switchover', to: MemberId | null): void;
  request(kind: 'failover', to: MemberId | null, acceptDataLoss: boolean): void;
  request(kind: 'switchover' | 'failover', to: MemberId | null, acceptDataLoss = false): void {
    const base = { id: `${this.world.now}`, to, fromTerm: this.term, atMs: 0 };
    this.world.isLossAccepted ||= acceptDataLoss;
    this.world.store.change(state => ({
      ...state,
      intent: kind === 'switchover' ? { ...base, kind } : { ...base, kind, acceptDataLoss },
    }));
  }

  expectWriteAcknowledged(withinMs = 5000): void {
    const before = this.world.checks.acknowledgements;
    this.waitFor('a write is acknowledged', () => this.world.checks.acknowledgements > before, withinMs);
  }

  /** Asserts that no write is acknowledged during `forMs`. */
  expectNoAcknowledgement(forMs: number): void {
    const before = this.world.checks.acknowledgements;
    this.world.run(forMs);
    expect(this.world.checks.acknowledgements).toBe(before);
  }
}
