// The simulated write workload.

import type { ClusterState, MemberId, MemberReport } from '../../../src/cluster/index.ts';
import { findOperationRequiringDrain } from '../../../src/routing/index.ts';
import type { SimWorld } from '../world.ts';
import { SimCommitResolver } from './commits-in-doubt.ts';
import type { SimPostgres } from './postgres.ts';
import type { StoredReport } from './store.ts';
import type { SimWalRecord } from './wal.ts';

/**
 * Writes through a router that follows the rule, and from clients that bypass it and write to any server that acts as a
 * primary.
 */
export class SimWriters {
  readonly #world: SimWorld;
  #revision = 0;
  #state: ClusterState | null = null;
  readonly #reports = new Map<MemberId, { report: MemberReport; put: number }>();
  readonly #resolver: SimCommitResolver;
  stopped = false;
  lastAcknowledgedMs = 0;
  longestOutageMs = 0;

  constructor(world: SimWorld) {
    this.#world = world;
    this.#resolver = new SimCommitResolver(world);
    this.#refresh();
    this.#write();
  }

  receiveState(revision: number, state: ClusterState): void {
    if (revision <= this.#revision) return;
    this.#revision = revision;
    this.#state = state;
  }

  receiveReport(stored: StoredReport): void {
    if (stored.put > (this.#reports.get(stored.report.id)?.put ?? 0)) this.#reports.set(stored.report.id, stored);
  }

  #refresh(): void {
    const { store, events } = this.#world;
    store.request(
      'router',
      () => store.snapshot(),
      snapshot => {
        this.receiveState(snapshot.revision, snapshot.state);
        for (const stored of snapshot.reports) this.receiveReport(stored);
      },
    );
    if (this.#state !== null)
      this.#resolver.resolve(this.#state, new Map([...this.#reports].map(([id, { report }]) => [id, report])));
    events.after(300, () => this.#refresh());
  }

  #write(): void {
    const { random, events } = this.#world;
    if (this.stopped) return;
    if (random.chance(0.6)) this.#throughRouter();
    else this.#direct(random.pick([...this.#world.servers.values()]));
    events.after(random.between(10, 120), () => this.#write());
  }

  /**
   * S9: the router sends writes only to the confirmed primary of an established term, and forwards a response only
   * within the same term.
   */
  #throughRouter(): void {
    const rule = this.#state?.rule;
    if (!rule?.established || (this.#state && findOperationRequiringDrain(this.#state))) return;
    if (this.#reports.get(rule.primary)?.report.openTerm !== rule.term) return;
    const server = this.#world.servers.get(rule.primary)!;
    const isSyncCommit = rule.acks > 0;
    const sent = this.#commit(
      server,
      isSyncCommit,
      record => this.#state?.rule?.term === rule.term && this.#resolver.onResponse(record),
    );
    if (sent !== null) this.#resolver.sent(sent, server, rule.term, isSyncCommit);
  }

  #direct(server: SimPostgres): void {
    this.#commit(server, server.commitQuorum.acks > 0, () => true);
  }

  /** Returns null if the server accepts no writes now. */
  #commit(
    server: SimPostgres,
    isSyncCommit: boolean,
    shouldForward: (record: SimWalRecord) => boolean,
  ): SimWalRecord | null {
    const world = this.#world;
    let isAcknowledged = false;
    const acknowledged = (): void => {
      if (isAcknowledged || !shouldForward(record)) return;
      isAcknowledged = true;
      world.checks.acknowledge(record, server, isSyncCommit);
      this.longestOutageMs = Math.max(this.longestOutageMs, world.now - this.lastAcknowledgedMs);
      this.lastAcknowledgedMs = world.now;
    };
    if (!server.isPrimary || !server.commit(acknowledged)) return null;
    const record = server.wal.at(-1)!;
    if (world.random.chance(0.05)) world.events.after(400, () => this.#cancel(server, record.index, acknowledged));
    return record;
  }

  /**
   * The client cancels its wait. PostgreSQL then reports COMMIT, with a warning that the commit may not be replicated.
   */
  #cancel(server: SimPostgres, index: number, acknowledged: () => void): void {
    const waits = server.waiting.find(commit => commit.record.index === index);
    if (waits === undefined || !server.alive) return;
    server.waiting = server.waiting.filter(commit => commit !== waits);
    if (this.#world.mutation.cancelledCountsAsAcknowledged) acknowledged();
  }
}
