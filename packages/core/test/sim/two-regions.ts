// Two simulated clusters, and an operator who promotes, demotes and recovers them at random. The agents and the
// commands' checks are the real ones. The invariants:
//
// - R1: an acknowledged write stays on some server until an operator accepts its loss.
// - R2: a promotion that says that nothing is lost has every such write.
// - R3: once the faults have ended, the documented commands lead to one primary, and all servers have those writes.

import { type ClusterState, type SourceConnectionSpec, UnderstudyError } from '../../src/cluster/index.ts';
import {
  type ClusterPromotionOptions,
  checkClusterPromotion,
  chooseSourceServer,
  createDemotedClusterState,
  createPromotedClusterState,
  createRecoveredState,
  findDemotionFork,
  type LiveMemberReports,
  requireDemotable,
  requireSafeDemotion,
  requireWalToDemote,
} from '../../src/failover/index.ts';
import type { SimPostgres } from './cluster/postgres.ts';
import { observePeer } from './cluster/source-monitor.ts';
import { containsRecord, type SimWalRecord } from './cluster/wal.ts';
import { InvariantChecker, InvariantViolation } from './invariants.ts';
import { type Mutation, NO_MUTATION } from './mutations.ts';
import { SeededRandom } from './random.ts';
import { QUORUM } from './scripted-cluster.ts';
import { SimWorld } from './world.ts';

/** The rules that a mutation test replaces. */
export const REAL_RULES = {
  checkClusterPromotion,
  findDemotionFork,
  requireSafeDemotion,
  mutation: NO_MUTATION as Mutation,
};

const STEPS = 25;

/** Leaves out the invariants that assume that one cluster makes all timelines and writes. */
class RegionChecker extends InvariantChecker {
  override storeChanged(): void {}
  override confirmed(): void {}
  override discardsData(): void {}
}

const addressOf = ({ store }: SimWorld): SourceConnectionSpec => ({
  hosts: Object.values(store.state.members),
  user: null,
  tls: null,
});
const leaderOf = (world: SimWorld): SimPostgres => world.servers.get(world.store.state.rule!.primary)!;
const reportsOf = ({ store, agents }: SimWorld): LiveMemberReports =>
  new Map([...store.reports].flatMap(([id, { report }]) => (agents.get(id)!.isRunning ? [[id, report]] : [])));
const has = (server: SimPostgres, write: SimWalRecord): boolean =>
  server.data === 'whole' && containsRecord(server.wal, write);

export class TwoRegions {
  readonly #random: SeededRandom;
  readonly #rules: typeof REAL_RULES;
  readonly #regions: readonly [SimWorld, SimWorld];
  readonly #servers: readonly SimPostgres[];
  /** The acknowledged writes whose loss the operator has not accepted. */
  #writes: SimWalRecord[] = [];
  /** The operator's commands, in order. */
  readonly log: string[] = [];

  constructor(seed: number, rules = REAL_RULES) {
    this.#random = new SeededRandom(seed, 0);
    this.#rules = rules;
    const options = { seed, durability: QUORUM, checker: RegionChecker, mutation: rules.mutation };
    const east = new SimWorld({ ...options, members: this.#random.int(1, 3), fromScratch: false });
    const west = new SimWorld({ ...options, members: this.#random.int(1, 3), fromScratch: true, peer: east });
    west.store.change(state => ({ ...state, creation: undefined, standby: { source: addressOf(east), sinceMs: 0 } }));
    this.#regions = [east, west];
    this.#servers = [...east.servers.values(), ...west.servers.values()];
    for (const { writers } of this.#regions) writers.stopped = true;
    east.runUntil(() => this.#servers.every(server => server.alive), 60_000);
  }

  /** Throws `InvariantViolation`. */
  run(): void {
    for (let i = 0; i < STEPS; i++) {
      this.#step(this.#random.pick(this.#regions));
      this.#wait(this.#random.pick([1000, 3000, 7000]));
    }
    this.#converge();
  }

  #step(world: SimWorld): void {
    const random = this.#random;
    const ids = [...world.agents.keys()];
    const acceptDataLoss = random.chance(0.3);
    const steps: Record<string, () => void> = {
      write: () => this.#regions.forEach(each => this.#write(each)),
      promote: () => this.#promote(world, { acceptDataLoss, split: random.chance(0.2) }),
      demote: () => this.#demote(world, acceptDataLoss),
      swap: () => {
        this.#demote(world, false);
        this.#promote(world.peer!, { acceptDataLoss: false, split: false });
      },
      'lose the region': () => {
        this.#stop(world, ids, random.chance(0.5));
        this.#promote(world.peer!, { acceptDataLoss: random.chance(0.7), split: false });
        if (random.chance(0.5)) this.#recoverStore(world);
      },
      'lose a machine': () => this.#stop(world, [random.pick(ids)], false),
      'cut the link': () => ids.forEach(id => world.peer!.agents.forEach((_, other) => world.network.cut(id, other))),
      'recover the store': () => this.#recoverStore(world),
      heal: () => this.#heal(),
    };
    const name = random.pick([...Object.keys(steps), 'heal', 'heal', 'demote', 'swap']);
    this.log.push(`${ids.join()}: ${name}`);
    steps[name]!();
  }

  #wait(ms: number): void {
    this.#regions[0].run(ms);
    this.#require(
      'R1',
      this.#writes.every(write => this.#servers.some(server => has(server, write))),
    );
  }

  #require(code: string, holds: boolean): void {
    if (holds) return;
    const servers = this.#servers.map(
      ({ id, role, timeline, wal }) => `${id}: ${role}, timeline ${timeline}, ${wal.length} records`,
    );
    throw new InvariantViolation(code, [...this.log, ...servers].join('\n'));
  }

  #write({ activePrimary }: SimWorld): void {
    if (!activePrimary?.commit(() => this.#writes.push(write))) return;
    const write = activePrimary.wal.at(-1)!;
  }

  #stop(world: SimWorld, ids: readonly string[], isClean: boolean): void {
    for (const id of ids) world.agents.get(id)!.crash();
    if (isClean) world.activePrimary?.shutdown(500);
    this.#wait(isClean ? 600 : 0);
    for (const id of ids) world.servers.get(id)!.kill(true, true);
  }

  #heal(): void {
    this.#regions[0].network.healAll();
    for (const { agents } of this.#regions) for (const agent of agents.values()) agent.start();
  }

  #recoverStore(world: SimWorld): void {
    const ids = [...world.agents.keys()];
    this.#stop(world, ids, false);
    this.#wait(2000);
    world.store.reports.clear();
    this.#change(world, 'recovered', createRecoveredState(world.store.state, this.#random.pick(ids), 0));
    for (const agent of world.agents.values()) agent.start();
  }

  #change(world: SimWorld, what: string, state: ClusterState): void {
    this.log.push(`  ${[...world.agents.keys()].join()} ${what}`);
    world.store.change(() => state);
  }

  #promote(world: SimWorld, options: ClusterPromotionOptions): void {
    if (!world.store.state.standby) return;
    this.#wait(6500);
    const check = this.#rules.checkClusterPromotion(world.store.state, reportsOf(world), options);
    if (check.kind !== 'ready') return;
    this.#change(world, `promoted: ${check.loss}`, createPromotedClusterState(world.store.state, reportsOf(world), 0));
    const kept = this.#writes.filter(write => has(leaderOf(world), write));
    if (check.loss === 'nothing-lost') this.#require('R2', kept.length === this.#writes.length);
    if (check.loss === 'unknown' || check.loss === 'split') this.#writes = kept;
    this.#wait(2000);
    this.#write(world);
    this.#wait(100);
  }

  #demote(world: SimWorld, acceptDataLoss: boolean): void {
    const [{ state }, reports] = [world.store, reportsOf(world)];
    const source = chooseSourceServer(observePeer(world, state.rule!.primary).servers, null);
    if (source === null || reports.size === 0) return;
    try {
      requireDemotable(state, `host=${source.host}`);
      const own = requireWalToDemote(state, reports, source);
      const forkLsn = this.#rules.findDemotionFork(own, source);
      const { wal, timeline } = leaderOf(world);
      const isReadable = timeline === own.timeline && wal.at(-1)!.endLsn >= own.lsn;
      const mayLose =
        forkLsn !== null && (!isReadable || wal.some(({ kind, endLsn }) => kind === 'write' && endLsn > forkLsn));
      const demotion = this.#rules.requireSafeDemotion(own, forkLsn, mayLose ? 'a write' : null, acceptDataLoss);
      this.#change(
        world,
        `demoted at fork ${forkLsn}`,
        createDemotedClusterState(state, addressOf(world.peer!), demotion, 0),
      );
      if (acceptDataLoss && forkLsn !== null)
        this.#writes = this.#writes.filter(write => has(world.findServer(source.host)!, write));
    } catch (error) {
      if (!(error instanceof UnderstudyError)) throw error;
    }
  }

  #converge(): void {
    this.log.push('the faults end');
    this.#heal();
    this.#wait(15_000);
    const main = this.#regions.find(({ store }) => !store.state.standby) ?? this.#random.pick(this.#regions);
    for (const acceptDataLoss of [false, true]) this.#promote(main, { acceptDataLoss, split: false });
    const other = main.peer!;
    const isDone = (): boolean =>
      main.activePrimary !== null &&
      [...this.#writes, main.activePrimary.wal.at(-1)!].every(write =>
        this.#servers.every(server => has(server, write)),
      );
    const needsDemotion = (): boolean =>
      !other.store.state.standby || [...other.agents.values()].some(({ alarms }) => alarms.includes('source-diverged'));
    for (const acceptDataLoss of [false, true, true]) {
      if (needsDemotion()) this.#demote(other, acceptDataLoss);
      if (main.runUntil(isDone, 20_000)) return;
    }
    this.#require('R3', main.runUntil(isDone, 120_000));
  }
}
