// The simulated quorum reads of a router, which take their floor from the real `computeQuorumFloor`.

import type { ClusterState, MemberId } from '../../../src/cluster/index.ts';
import { computeQuorumFloor, type WalEndAnswer } from '../../../src/failover/index.ts';
import { SeededRandom } from '../random.ts';
import type { SimWorld } from '../world.ts';
import type { StoredReport } from './store.ts';

/** Only the newest commits can be missing from a floor, and a long run has too many to check them all. */
const CHECKED_COMMITS = 30;

/**
 * Begins reads all the time, whether or not the primary answers. It changes nothing in the cluster and has its own
 * random numbers, so a seed gives the same run with and without it.
 */
export class SimQuorumReader {
  readonly #world: SimWorld;
  readonly #random: SeededRandom;
  /** The router's copy of the store, which lags by up to two seconds. */
  #cached: { readonly state: ClusterState; readonly reports: ReadonlyMap<MemberId, StoredReport> };

  constructor(world: SimWorld, seed: number) {
    this.#world = world;
    this.#random = new SeededRandom(seed, 2);
    this.#cached = { state: world.store.state, reports: new Map() };
    this.#refresh();
    this.#read();
  }

  #refresh(): void {
    const { store, events } = this.#world;
    if (store.available) this.#cached = { state: store.state, reports: new Map(store.reports) };
    events.after(this.#random.between(1, this.#random.pick([20, 2000])), () => this.#refresh());
  }

  #read(): void {
    const { checks, events, mutation } = this.#world;
    events.after(this.#random.between(20, 300), () => this.#read());
    const needed = checks.acknowledged.slice(-CHECKED_COMMITS);
    const decide = (state: ClusterState, answers: readonly WalEndAnswer[]): void => {
      const getReport = (id: MemberId) => this.#cached.reports.get(id)?.report;
      const floor = computeQuorumFloor(mutation.quorumReadState(state), getReport, answers);
      if (floor !== null) checks.foundFloor(floor, needed);
    };
    const askCohort = (state: ClusterState): void =>
      this.#ask(state.rule?.cohort ?? [], answers => decide(state, answers));
    switch (mutation.quorumReadOrder) {
      case 'store-first':
        return this.#readStore(askCohort);
      case 'cached-rule':
        return askCohort(this.#cached.state);
      case 'members-first':
        return this.#ask(Object.keys(this.#cached.state.members), answers =>
          this.#readStore(state => decide(state, answers)),
        );
      default:
        mutation.quorumReadOrder satisfies never;
    }
  }

  #readStore(onState: (state: ClusterState) => void): void {
    const { store } = this.#world;
    this.#request(() => (store.available ? store.state : null), onState);
  }

  /** Calls `onAnswers` after each answer, with all answers so far. */
  #ask(ids: readonly MemberId[], onAnswers: (answers: readonly WalEndAnswer[]) => void): void {
    const answers: WalEndAnswer[] = [];
    for (const id of ids)
      this.#request(
        () => this.#getWalEnd(id),
        answer => {
          answers.push(answer);
          onAnswers([...answers]);
        },
      );
  }

  /** A restarted replica gives no answer until it has replayed the WAL on its disk, because it would be too low. */
  #getWalEnd(id: MemberId): WalEndAnswer | null {
    const server = this.#world.servers.get(id)!;
    if (!server.alive || server.role !== 'replica') return null;
    const isReplaying = this.#world.now < server.replayedAtMs;
    if (isReplaying && !this.#world.mutation.answersWhileReplaying) return null;
    return { id, startedAtMs: server.startedAtMs, lsn: server.lsnAt(isReplaying ? 0 : server.flushed) };
  }

  /** The request and the response each take a random time. There is no response if `execute` returns null. */
  #request<T>(execute: () => T | null, onResponse: (result: T) => void): void {
    const { events } = this.#world;
    const drawDelayMs = (): number => this.#random.between(0.5, this.#random.chance(0.1) ? 3000 : 4);
    events.after(drawDelayMs(), () => {
      const result = execute();
      if (result !== null) events.after(drawDelayMs(), () => onResponse(result));
    });
  }
}
