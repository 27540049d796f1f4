// The simulated write workload.

import type { ClusterState, MemberId, MemberReport } from '../../src/cluster/index.ts';
import { drainingIntent } from '../../src/routing/index.ts';
import { LostCommits } from './lost-commits.ts';
import type { SimPostgres } from './postgres.ts';
import type { StoredReport } from './store.ts';
import type { WalRecord } from './wal.ts';
import type { World } from './world.ts';

/** Writes through a router that follows the rule, and from clients that bypass it and write to any server that acts as a primary. */
export class SimWriters {
  readonly #world: World;
  #revision = 0;
  #state: ClusterState | null = null;
  readonly #reports = new Map<MemberId, { report: MemberReport; put: number }>();
  readonly #lost: LostCommits;
  stopped = false;
  lastAcknowledgedMs = 0;
  longestOutageMs = 0;

  constructor(world: World) {
    this.#world = world;
    this.#lost = new LostCommits(world);
    this.#refresh();
    this.#write();
  }

  hearState(revision: number, state: ClusterState): void {
    if (revision <= this.#revision) return;
    this.#revision = revision;
    this.#state = state;
  }

  hearReport(stored: StoredReport): void {
    if (stored.put > (this.#reports.get(stored.report.id)?.put ?? 0)) this.#reports.set(stored.report.id, stored);
  }

  #refresh(): void {
    const { store, events } = this.#world;
    store.request(
      'router',
      () => store.snapshot(),
      snapshot => {
        this.hearState(snapshot.revision, snapshot.state);
        for (const stored of snapshot.reports) this.hearReport(stored);
      },
    );
    if (this.#state !== null) this.#lost.look(this.#state, new Map([...this.#reports].map(([id, { report }]) => [id, report])));
    events.after(300, () => this.#refresh());
  }

  #write(): void {
    const { random, events } = this.#world;
    if (this.stopped) return;
    if (random.chance(0.6)) this.#throughRouter();
    else this.#direct(random.pick([...this.#world.servers.values()]));
    events.after(random.between(10, 120), () => this.#write());
  }

  /** S9: the router sends writes only to the confirmed primary of an established term, and forwards a response only within the same term. */
  #throughRouter(): void {
    const rule = this.#state?.rule;
    if (!rule?.established || (this.#state && drainingIntent(this.#state))) return;
    if (this.#reports.get(rule.primary)?.report.openTerm !== rule.term) return;
    const server = this.#world.servers.get(rule.primary)!;
    const guarded = rule.acks > 0;
    const sent = this.#commit(server, guarded, record => this.#state?.rule?.term === rule.term && this.#lost.answered(record));
    if (sent !== null) this.#lost.sent(sent, server, rule.term, guarded);
  }

  #direct(server: SimPostgres): void {
    this.#commit(server, server.waitsFor.acks > 0, () => true);
  }

  /** Returns null if the server accepts no writes now. */
  #commit(server: SimPostgres, guarded: boolean, passOn: (record: WalRecord) => boolean): WalRecord | null {
    const world = this.#world;
    let told = false;
    const acknowledged = (): void => {
      if (told || !passOn(record)) return;
      told = true;
      world.checks.acknowledge(record, server, guarded);
      this.longestOutageMs = Math.max(this.longestOutageMs, world.now - this.lastAcknowledgedMs);
      this.lastAcknowledgedMs = world.now;
    };
    if (!server.leads || !server.commit(acknowledged)) return null;
    const record = server.wal.at(-1)!;
    if (world.random.chance(0.05)) world.events.after(400, () => this.#cancel(server, record.index, acknowledged));
    return record;
  }

  /** The client cancels its wait. PostgreSQL then reports COMMIT, with a warning that the commit may not be replicated. */
  #cancel(server: SimPostgres, index: number, acknowledged: () => void): void {
    const waits = server.waiting.find(commit => commit.record.index === index);
    if (waits === undefined || !server.alive) return;
    server.waiting = server.waiting.filter(commit => commit !== waits);
    if (this.#world.mutation.cancelledCountsAsAcknowledged) acknowledged();
  }
}
