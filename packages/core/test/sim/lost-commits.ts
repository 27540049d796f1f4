// Simulates how a router resolves commits whose response was lost, using the real routing logic.

import type { ClusterState, MemberId, MemberReport } from '../../src/cluster/index.ts';
import { lookFor, lookInLife, type ServerLife, topologyOf, type UnansweredCommit, XidBoundaries } from '../../src/routing/index.ts';
import type { SimPostgres } from './postgres.ts';
import type { WalRecord } from './wal.ts';
import type { World } from './world.ts';

/** How long a router tracks a commit that has had no response. */
const HOLD_MS = 10_000;
const MAX_LOST = 200;

interface Sent extends UnansweredCommit {
  readonly record: WalRecord;
  readonly server: SimPostgres;
  readonly serverLife: number;
  readonly guarded: boolean;
  readonly sentAtMs: number;
  /** True if the connection broke after the commit was sent, while the server kept running. */
  readonly isCutOff: boolean;
  /** True while the status query is in flight. */
  isAsked: boolean;
}

/** In the simulator, a crash always ends the postmaster. */
const lifeOf = ({ startedAtMs }: SimPostgres): ServerLife => ({ startedAtMs, countingSinceMs: 0 });

/** Resolves commits that had no response by asking the next primary for their status, and retries those that were rolled back. */
export class LostCommits {
  readonly #world: World;
  readonly #boundaries = new XidBoundaries();
  #sent: Sent[] = [];

  constructor(world: World) {
    this.#world = world;
  }

  sent(record: WalRecord, server: SimPostgres, term: number, guarded: boolean): void {
    if (this.#sent.length >= MAX_LOST) this.#sent.shift();
    this.#sent.push({
      id: String(record.xid),
      term,
      timeline: server.timeline,
      life: lifeOf(server),
      record,
      server,
      serverLife: server.life,
      guarded,
      sentAtMs: this.#world.now,
      isCutOff: record.index % 20 === 0,
      isAsked: false,
    });
  }

  /** Called when the server responds. Returns false if the response no longer reaches the client. */
  answered(record: WalRecord): boolean {
    const sent = this.#sent.find(each => each.record === record);
    if (sent === undefined || sent.isCutOff) return false;
    this.#settle(sent);
    return true;
  }

  look(state: ClusterState, reports: ReadonlyMap<MemberId, MemberReport>): void {
    const topology = topologyOf(state, reports, null);
    if (this.#world.mutation.boundaryWhen !== 'never') this.#boundaries.note(topology);
    const { now } = this.#world;
    this.#sent = this.#sent.filter(({ sentAtMs }) => now - sentAtMs < HOLD_MS);
    for (const sent of this.#sent) {
      const isLost = sent.isCutOff || sent.server.life !== sent.serverLife || topology.term !== sent.term;
      if (!isLost || sent.isAsked || topology.primary.kind !== 'open') continue;
      const server = this.#world.servers.get(topology.primary.server.id) as SimPostgres;
      let look = this.#world.mutation.look(lookFor(sent, topology, this.#boundaries));
      if (look.kind === 'ask' || look.kind === 'ask-again') {
        if (!server.alive || !server.leads || server.timeline !== topology.primary.server.timeline) continue;
        if (look.kind === 'ask-again') look = lookInLife(sent, lifeOf(server), topology.restart);
      }
      if (look.kind === 'ask') this.#ask(sent, server);
      else if (look.kind === 'rolled-back') this.#rolledBack(sent, server);
      else if (look.kind === 'unknown') this.#settle(sent);
    }
  }

  #settle(sent: Sent): void {
    this.#sent = this.#sent.filter(each => each !== sent);
  }

  #ask(sent: Sent, server: SimPostgres): void {
    if (server.hasCommitted(sent.record.xid) === null) return;
    const committed = (): void => {
      this.#settle(sent);
      this.#world.checks.toldCommitted(sent.record, server, sent.guarded);
    };
    if (server.life !== sent.serverLife) return committed();
    // The commit may still be waiting for replicas, so wait for a later commit on the same server.
    sent.isAsked = server.commit(committed, 100n);
  }

  #rolledBack(sent: Sent, server: SimPostgres): void {
    this.#settle(sent);
    if (server.commit(() => undefined, 100n)) this.#world.checks.doneAgain(sent.record, server.wal.at(-1) as WalRecord);
  }
}
