// Keeps a `CostComparison` for each costly read, and measures whether the replicas are merely busy. Also keeps
// the `UsageTurns` of each quick read.

import { performance } from 'node:perf_hooks';
import type { MemberId } from '@understudy/core/cluster';
import { CostComparison, type RouteReason, routeReason, UsageTurns } from '@understudy/core/routing';
import { getBuiltinCategory, type StatementCacheEntry } from '@understudy/sql';
import type { PositionTracker } from './position-tracker.ts';

export const CHEAPER_ON_PRIMARY: RouteReason = routeReason('cheaper-on-primary');
const PRIMARY_TRIAL = routeReason('primary-trial');
const USAGE_TURN = routeReason('usage-turn');

/** A longer read is a report, which must not burden the primary. */
const MAX_USAGE_TURN_MS = 100;
/** A quicker read is not even watched. */
const MIN_WATCHED_MS = 1;
/** The duration of a larger response depends on the network. */
const MAX_RESPONSE_BYTES = 16 * 1024;
/** Returns the seconds that the server takes for a few milliseconds of work. */
const BENCHMARK_SQL = `SELECT EXTRACT('epoch' FROM pg_catalog.clock_timestamp() OPERATOR(pg_catalog.-) pg_catalog.statement_timestamp())
  FROM (SELECT pg_catalog.count(*) FROM pg_catalog.generate_series(1, 30000)) work`;
const BENCHMARK_ROUNDS = 3;

/** A finished run of a read. */
interface ReadRun {
  readonly member: MemberId;
  readonly role: 'primary' | 'replica';
  readonly reason: RouteReason;
  readonly runMs: number;
  readonly bytes: number;
}

export class ReadCosts {
  readonly #positions: Readonly<PositionTracker>;
  readonly #comparisons = new WeakMap<StatementCacheEntry, CostComparison>();
  /** Null for a read that names none of the application's relations or functions. */
  readonly #usageTurns = new WeakMap<StatementCacheEntry, UsageTurns | null>();

  constructor(positions: Readonly<PositionTracker>) {
    this.#positions = positions;
  }

  isCheaperOnPrimary(statement: StatementCacheEntry, role: string): boolean {
    return this.#mayUsePrimary(role) && this.#comparisons.get(statement)?.isCheaperOnPrimary === true;
  }

  /** Returns why this run of the read belongs on the primary, or null. */
  takePrimaryTurn(statement: StatementCacheEntry, role: string): RouteReason | null {
    const comparison = this.#comparisons.get(statement);
    if (comparison !== undefined && this.#mayUsePrimary(role) && comparison.takePrimaryTurn())
      return comparison.isCheaperOnPrimary ? CHEAPER_ON_PRIMARY : PRIMARY_TRIAL;
    let turns = this.#usageTurns.get(statement);
    if (turns === undefined)
      this.#usageTurns.set(statement, (turns = mayUseIndex(statement) ? new UsageTurns(performance.now()) : null));
    if (!turns?.countRun() || !turns.isDue(performance.now()) || comparison?.isCheaperOnPrimary) return null;
    return statement.runStats.meanDurationMs <= MAX_USAGE_TURN_MS && this.#mayUsePrimary(role) ? USAGE_TURN : null;
  }

  /** Call this when a read has got a connection to the primary for the reason that `takePrimaryTurn` gave. */
  onPrimaryTurn(statement: StatementCacheEntry): void {
    this.#usageTurns.get(statement)?.recordTurn(performance.now());
  }

  /** True if {@link record} needs a run of this duration. */
  isWatched(statement: StatementCacheEntry, runMs: number): boolean {
    return runMs >= MIN_WATCHED_MS || this.#comparisons.has(statement);
  }

  record(statement: StatementCacheEntry, { member, role, reason, runMs, bytes }: ReadRun): void {
    let comparison = this.#comparisons.get(statement);
    if (role === 'replica') {
      if (comparison === undefined) this.#comparisons.set(statement, (comparison = new CostComparison()));
      comparison.recordReplicaRun(bytes > MAX_RESPONSE_BYTES ? 0 : this.#estimateOwnMs(member, runMs));
    } else if ((reason === CHEAPER_ON_PRIMARY || reason === PRIMARY_TRIAL) && comparison?.recordPrimaryRun(runMs))
      this.#measureSlowdown(member).then(
        slowdown => comparison!.conclude(slowdown),
        () => undefined,
      );
  }

  /** Leaves out the network's delay, and the share of this router's other reads on the replica. */
  #estimateOwnMs(id: MemberId, runMs: number): number {
    const networkMs = this.#positions.getMonitor(id)?.clock.minRoundTripMs ?? runMs;
    return (runMs - networkMs) / Math.max(1, (this.#positions.serverStates.get(id)?.inFlight ?? 0) / 2);
  }

  #mayUsePrimary(role: string): boolean {
    const { policy, topology } = this.#positions.view;
    return policy.readsOnPrimary !== 'never' && !policy.roleReplicas.has(role) && topology.primary.kind === 'open';
  }

  /** Returns how many times longer than the primary the slowest replica takes for the same work. */
  async #measureSlowdown(primary: MemberId): Promise<number> {
    const measure = async (id: MemberId): Promise<number> => {
      let seconds = 0;
      for (let i = 0; i < BENCHMARK_ROUNDS; i++)
        seconds += Number((await this.#positions.getMonitor(id)!.query(BENCHMARK_SQL))[0]![0]);
      return seconds;
    };
    const primarySeconds = await measure(primary);
    let replicaSeconds = 0;
    // One at a time, because the servers may share a machine.
    for (const { id } of this.#positions.view.topology.replicas)
      replicaSeconds = Math.max(replicaSeconds, await measure(id));
    return replicaSeconds / primarySeconds;
  }
}

/** A read that asks whether it runs on a replica is a health check. */
function mayUseIndex({ parsed: { referencedNames, functions } }: StatementCacheEntry): boolean {
  if (functions.some(({ name }) => name === 'pg_is_in_recovery')) return false;
  return (
    referencedNames.relations.some(({ name }) => !name.startsWith('pg_')) ||
    functions.some(({ name }) => getBuiltinCategory(name) === null)
  );
}
