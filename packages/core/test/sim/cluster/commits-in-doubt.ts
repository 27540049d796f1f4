// Simulates how a router resolves commits whose response was lost, using the real routing logic.

import type { ClusterState, MemberId, MemberReport } from '../../../src/cluster/index.ts';
import {
  buildTopology,
  type InDoubtCommit,
  planCommitStatusCheck,
  planCommitStatusCheckOnSamePrimary,
  type ServerRunId,
  XidBoundaryHistory,
} from '../../../src/routing/index.ts';
import type { SimWorld } from '../world.ts';
import type { SimPostgres } from './postgres.ts';
import type { SimWalRecord } from './wal.ts';

/** How long a router tracks a commit that has had no response. */
const HOLD_MS = 10_000;
const MAX_TRACKED_COMMITS = 200;

interface SentCommit extends InDoubtCommit {
  readonly record: SimWalRecord;
  readonly server: SimPostgres;
  readonly serverGeneration: number;
  readonly isSyncCommit: boolean;
  readonly sentAtMs: number;
  /** True if the connection broke after the commit was sent, while the server kept running. */
  readonly isCutOff: boolean;
  /** True while the status query is in flight. */
  isQueryInFlight: boolean;
}

/** In the simulator, a crash always ends the postmaster. */
const lifeOf = ({ startedAtMs }: SimPostgres): ServerRunId => ({ startedAtMs, statsResetAtMs: 0 });

/**
 * Resolves commits that had no response by asking the next primary for their status, and retries those that were rolled
 * back.
 */
export class SimCommitResolver {
  readonly #world: SimWorld;
  readonly #boundaries = new XidBoundaryHistory();
  #sent: SentCommit[] = [];

  constructor(world: SimWorld) {
    this.#world = world;
  }

  sent(record: SimWalRecord, server: SimPostgres, term: number, isSyncCommit: boolean): void {
    if (this.#sent.length >= MAX_TRACKED_COMMITS) this.#sent.shift();
    this.#sent.push({
      xid: String(record.xid),
      term,
      timeline: server.timeline,
      serverRun: lifeOf(server),
      record,
      server,
      serverGeneration: server.generation,
      isSyncCommit,
      sentAtMs: this.#world.now,
      isCutOff: record.index % 20 === 0,
      isQueryInFlight: false,
    });
  }

  /** Called when the server responds. Returns false if the response no longer reaches the client. */
  onResponse(record: SimWalRecord): boolean {
    const sent = this.#sent.find(each => each.record === record);
    if (sent === undefined || sent.isCutOff) return false;
    this.#settle(sent);
    return true;
  }

  resolve(state: ClusterState, reports: ReadonlyMap<MemberId, MemberReport>): void {
    const topology = buildTopology(state, reports, null);
    if (this.#world.mutation.boundaryWhen !== 'never') this.#boundaries.record(topology);
    const { now } = this.#world;
    this.#sent = this.#sent.filter(({ sentAtMs }) => now - sentAtMs < HOLD_MS);
    for (const sent of this.#sent) {
      const isLost = sent.isCutOff || sent.server.generation !== sent.serverGeneration || topology.term !== sent.term;
      if (!isLost || sent.isQueryInFlight || topology.primary.kind !== 'open') continue;
      const server = this.#world.servers.get(topology.primary.server.id) as SimPostgres;
      let look = this.#world.mutation.commitLookup(planCommitStatusCheck(sent, topology, this.#boundaries));
      if (look.kind === 'query-status' || look.kind === 'check-same-primary') {
        if (!server.alive || !server.isPrimary || server.timeline !== topology.primary.server.timeline) continue;
        if (look.kind === 'check-same-primary')
          look = planCommitStatusCheckOnSamePrimary(sent, lifeOf(server), topology.restart);
      }
      if (look.kind === 'query-status') this.#queryStatus(sent, server);
      else if (look.kind === 'rolled-back') this.#rolledBack(sent, server);
      else if (look.kind === 'unknown') this.#settle(sent);
    }
  }

  #settle(sent: SentCommit): void {
    this.#sent = this.#sent.filter(each => each !== sent);
  }

  #queryStatus(sent: SentCommit, server: SimPostgres): void {
    if (server.hasCommitted(sent.record.xid) === null) return;
    const committed = (): void => {
      this.#settle(sent);
      this.#world.checks.reportedCommitted(sent.record, server, sent.isSyncCommit);
    };
    if (server.generation !== sent.serverGeneration) return committed();
    // The commit may still be waiting for replicas, so wait for a later commit on the same server.
    sent.isQueryInFlight = server.commit(committed, 100n);
  }

  #rolledBack(sent: SentCommit, server: SimPostgres): void {
    this.#settle(sent);
    if (server.commit(() => undefined, 100n))
      this.#world.checks.retried(sent.record, server.wal.at(-1) as SimWalRecord);
  }
}
