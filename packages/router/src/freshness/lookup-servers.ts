// Chooses the servers for the router's own lookups of roles and catalogs. A lookup must see every acknowledged commit,
// as a `strong` read does. It runs on the primary, and during an outage on a replica that has reached a quorum's floor.

import { performance } from 'node:perf_hooks';
import {
  compareReplayPositions,
  getServerKey,
  getStandbyClusterSource,
  hasReachedLsnFloor,
  type OutageRule,
  type ReadBarrier,
  type ReplicaState,
  type RoutableServer,
} from '@understudy/core/routing';
import { FormerServerError } from '../backend/connection-registry.ts';
import type { ServerAddress } from '../backend/socket.ts';
import type { RouterOptions } from '../options.ts';
import { TICK_MS } from '../stats/background-timer.ts';
import type { FreshnessTracker } from './freshness-tracker.ts';
import type { PositionTracker } from './position-tracker.ts';

/** When work has waited this long for the primary, a probe finds out whether the primary is away. */
const PROBE_AFTER_MS = 10;

/** A server for one lookup. */
export interface LookupServer {
  readonly server: RoutableServer;
  /** True if the server is known to have all commits from before the lookup. */
  readonly isFresh: boolean;
  /** True if the server was known to have the commits from before `mark` when the lookup began. */
  hasReached(mark: ReadBarrier): boolean;
}

const toFreshServer = (server: RoutableServer): LookupServer => ({
  server,
  isFresh: true,
  hasReached: () => true,
});

/** The replicas are known to lack commits, so no answer of theirs can be trusted. */
export class ReplicasBehindError extends Error {}

/** The servers for one router's lookups. */
export type LookupServers = Readonly<LookupServerChooser>;

export class LookupServerChooser {
  readonly #options: RouterOptions;
  readonly #positions: Readonly<PositionTracker>;
  readonly #freshness: FreshnessTracker;

  constructor(options: RouterOptions, positions: Readonly<PositionTracker>, freshness: FreshnessTracker) {
    this.#options = options;
    this.#positions = positions;
    this.#freshness = freshness;
  }

  /** False if there is no primary, or if it is away and replicas take its work. */
  get usesPrimary(): boolean {
    const { primaryProber, view } = this.#positions;
    return primaryProber !== null && !(primaryProber.isAway && view.outage.avoidsPrimary);
  }

  /** The servers that may answer, fresh or not, the primary first. */
  get addresses(): readonly RoutableServer[] {
    const { primaryProber, view } = this.#positions;
    return this.usesPrimary ? [primaryProber!.server, ...view.topology.replicas] : view.topology.replicas;
  }

  /**
   * Returns a barrier for the commits until now, whose floor is fetched at once. Where there is no floor, the position
   * of the most advanced replica takes its place.
   */
  mark(): ReadBarrier {
    const barrier = this.#freshness.createBarrier();
    const best = this.#freshness.lacksFloor ? this.#listReplicas()[0] : undefined;
    if (best !== undefined) return { ...barrier, floor: best.position };
    void this.#freshness.waitForBarrier(barrier).then(() => {
      barrier.floor ??= this.#positions.getProbeResult(barrier.probeId)?.floor ?? null;
    });
    return barrier;
  }

  /**
   * Yields the servers for a lookup that begins now. The caller asks for the next when the lookup has failed. Where
   * there is no floor, the replicas follow the primary, the most advanced first.
   *
   * @throws ReplicasBehindError if no replica reaches a quorum's floor within `holdTimeoutMs`.
   */
  async *list(): AsyncGenerator<LookupServer, void> {
    const positions = this.#positions;
    const freshness = this.#freshness;
    const deadlineAtMs = performance.now() + this.#options.holdTimeoutMs;
    let barrier = null;
    let failedPrimary: PositionTracker['primaryProber'] = null;
    for (;;) {
      const prober = positions.primaryProber!;
      if (this.usesPrimary && prober !== failedPrimary) {
        yield toFreshServer(prober.server);
        // A probe shows whether the primary has failed only this lookup.
        if (positions.view.outage.primaryAnswers) await freshness.waitForBarrier((barrier = freshness.createBarrier()));
        failedPrimary = prober.isAway ? null : prober;
      }
      const since = (barrier ??= freshness.createBarrier());
      const fresh = positions.view.topology.replicas.filter(({ id }) => freshness.hasReplayed(id, since));
      if (fresh.length > 0) return yield* fresh.map(toFreshServer);
      if (freshness.lacksFloor || (failedPrimary !== null && failedPrimary === positions.primaryProber))
        return yield* this.#listReplicas().map(each => this.#toUnprovenServer(each));
      const leftMs = deadlineAtMs - performance.now();
      if (leftMs <= 0) throw new ReplicasBehindError('no replica has replayed the last commits');
      await freshness.waitForProgress(since, Math.min(leftMs, TICK_MS));
    }
  }

  /** The most advanced comes first, but a silent one last. */
  #listReplicas(): readonly ReplicaState[] {
    const { candidates, primary, policy } = this.#positions.view;
    const silentBeforeMs = performance.now() - policy.balance.maxSilenceMs;
    const rank = ({ observedAtMs }: ReplicaState): number => Number(observedAtMs < silentBeforeMs);
    return candidates
      .filter(each => each !== primary)
      .sort((a, b) => rank(a) - rank(b) || compareReplayPositions(b, a));
  }

  #toUnprovenServer({ server, position }: ReplicaState): LookupServer {
    const { topology } = this.#positions.view;
    // A standby cluster never has a primary, and its replicas may be copied again from other data.
    if (getStandbyClusterSource(topology) !== null) return toFreshServer(server);
    return {
      server,
      isFresh: false,
      hasReached: ({ floor }) => floor !== null && hasReachedLsnFloor(position, floor, topology),
    };
  }

  /**
   * If `server` is the primary, calls `abort` once it is away and replicas can take its work. Returns a function that
   * ends the watch.
   */
  onAvoided(server: ServerAddress, abort: (cause: FormerServerError) => void): () => void {
    const positions = this.#positions;
    const prober = positions.primaryProber;
    if (prober === null || getServerKey(prober.server) !== getServerKey(server)) return () => undefined;
    const check = (): void => {
      if (!positions.view.outage.avoidsPrimary || (positions.primaryProber === prober && !prober.isAway)) return;
      stop();
      abort(new FormerServerError('the primary does not answer'));
    };
    const timer = setTimeout(() => prober.checkAnswers(), PROBE_AFTER_MS + 2 * prober.clock.roundTripMs);
    const stop = (): void => {
      clearTimeout(timer);
      positions.outageListeners.delete(check);
    };
    positions.outageListeners.add(check);
    return stop;
  }

  /** Resolves once the primary has answered or refused a probe, or replicas take its work. */
  async waitUntilDecided(): Promise<void> {
    const positions = this.#positions;
    if (positions.view.outage.primaryAnswers) await this.#freshness.waitForBarrier(this.#freshness.createBarrier());
    const isUndecided = ({ primaryAnswers, avoidsPrimary }: OutageRule): boolean => !primaryAnswers && !avoidsPrimary;
    while (isUndecided(positions.view.outage) && positions.hasReplicas && !positions.isStopped)
      await positions.waiters.waitForProbe(Number.POSITIVE_INFINITY, TICK_MS);
  }

  /** Returns the result of `work` on `server`. Rejects with `FormerServerError` when {@link onAvoided} would abort. */
  unlessAvoided<T>(server: ServerAddress, work: Promise<T>): Promise<T> {
    return new Promise((resolve, reject) => void work.then(resolve, reject).finally(this.onAvoided(server, reject)));
  }
}
