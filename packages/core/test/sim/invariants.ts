// The invariants that the simulator checks. S codes are safety properties, L liveness, V and U needless failovers,
// C the handling of commits in doubt, and R quorum reads.

import type { ClusterState, MemberId, MemberReport, QuorumRule } from '../../src/cluster/index.ts';
import { isSyncEligible, lagBytes, parseAnyApplicationName } from '../../src/cluster/index.ts';
import type { AgentDecision, AgentView } from '../../src/failover/index.ts';
import { getVoteFromReport } from '../../src/failover/index.ts';
import type { SimAgent } from './cluster/agent.ts';
import { STORE_NODE } from './cluster/network.ts';
import { isUnsatisfiable, type SimPostgres, toAckSet } from './cluster/postgres.ts';
import { containsRecord, type SimWalRecord, walEndLsn } from './cluster/wal.ts';
import type { SimWorld } from './world.ts';

export class InvariantViolation extends Error {
  readonly code: string;

  constructor(code: string, message: string) {
    super(`${code}: ${message}`);
    this.code = code;
  }
}

/** L6: one election may be under way when the last fault ends, and that fault may have hit its winner. */
const MAX_FAILOVERS_AFTER_FAULTS = 2;

interface Loss {
  /** The only member that has the lost WAL. It reports the exact loss when it returns. */
  readonly holder: MemberId;
  readonly term: number;
  readonly records: readonly SimWalRecord[];
  /** The end of the winner's WAL. */
  readonly fromLsn: bigint;
}

/**
 * Checks the invariants of the failover protocol against the true state of the simulation, not against any member's
 * view.
 *
 * Some invariants are checked elsewhere: the router's (S9) in the proxy tests, the preservation of diverged WAL (S10)
 * on real servers, and recovery without needless actions (L1, L3 to L5) at the end of each run and in the scenarios.
 */
export class InvariantChecker {
  readonly #world: SimWorld;
  /** Records that were acknowledged to a client, or visible on a confirmed primary. */
  acknowledged: SimWalRecord[] = [];
  acknowledgements = 0;
  /** The number of floors that quorum reads have found. */
  floors = 0;
  failovers = 0;
  #failoversAfterFaults = 0;
  losses: Loss[] = [];
  /** Commits in doubt that were rolled back, each paired with its retry. */
  readonly #retriedCommits: (readonly [SimWalRecord, SimWalRecord])[] = [];
  #promotedTimelines = new Set<number>();
  #highestTimeline = 0;
  /** When the current term began, if it began with an automatic failover. */
  #automaticFailoverAtMs = Number.NEGATIVE_INFINITY;
  /** When the current term began, if its predecessor was partitioned from its replicas. */
  #partitionFailoverAtMs = Number.NEGATIVE_INFINITY;

  constructor(world: SimWorld) {
    this.#world = world;
  }

  #fail(code: string, message: string): never {
    throw new InvariantViolation(code, message);
  }

  /** S1, S4, S6, S12: checks every change of the cluster state. */
  storeChanged(before: ClusterState, after: ClusterState, by: string): void {
    const [old, rule] = [before.rule, after.rule];
    this.#world.trace('store', describeState(after));
    if ((after.proposal?.term ?? 0) < (before.proposal?.term ?? 0)) this.#fail('S1', 'the proposed term decreased');
    if (after.proposal !== null && after.proposal.term !== before.proposal?.term) this.#checkProposal(after, by);
    if (rule === null || rule === old) return;
    if (old !== null && old.acks > 0 && rule.acks === 0) this.#checkMayRunAlone(before, after);
    if (old !== null && rule.term < old.term) this.#fail('S1', `term ${rule.term} after ${old.term}`);
    if (old !== null && rule.term === old.term) {
      if (rule.primary !== old.primary || rule.timeline !== old.timeline)
        this.#fail('S1', `two primaries in term ${rule.term}`);
      this.#checkSameTermChange(old, rule);
      return;
    }
    if (rule.timeline <= this.#highestTimeline && old !== null)
      this.#fail('S1', `timeline ${rule.timeline} was already allocated`);
    this.#highestTimeline = rule.timeline;
    if (old !== null) this.#checkElection(before, rule, after.history.at(-1)?.isLossless === true);
  }

  /** S14: with `whenAlone: auto`, only an operator lets a primary give up the last of two or more possible standbys. */
  #checkMayRunAlone({ intent }: ClusterState, { durability, members, rule }: ClusterState): void {
    if (durability.mode === 'async' || !durability.isWhenAloneAuto) return;
    const standbys = Object.values(members).filter(
      spec => spec.id !== rule!.primary && spec.lifecycle === 'member' && isSyncEligible(spec) && !spec.isScaledAway,
    );
    if (standbys.length >= 2 && !(intent?.kind === 'failover' && intent.acceptDataLoss))
      this.#fail('S14', `${rule!.primary} may acknowledge commits alone in term ${rule!.term}`);
  }

  /** S5: after a change within a term, enough members of the new cohort have every acknowledged write. */
  #checkSameTermChange(old: QuorumRule, rule: QuorumRule): void {
    const primary = this.#world.servers.get(rule.primary)!;
    this.checkQuorumIntersection(primary);
    const last = this.acknowledged.findLast(record => containsRecord(primary.wal, record));
    if (last && rule.acks > 0 && rule.established && !rule.protectionGap) {
      const holders = rule.cohort.filter(id => {
        const server = this.#world.servers.get(id)!;
        return server.data !== 'whole' || (containsRecord(server.wal, last) && last.index < server.flushed);
      });
      if (holders.length < rule.acks)
        this.#fail(
          'S5',
          `the store requires ${rule.acks} of ${rule.cohort.join(',')}, and only ${holders.join(',')} hold the last acknowledged write`,
        );
    }
    this.#world.fireTrigger(rule.established === old.established ? 'cohort' : 'established');
  }

  #checkElection(before: ClusterState, rule: QuorumRule, isLossless: boolean): void {
    this.failovers++;
    if (this.#world.healed && ++this.#failoversAfterFaults > MAX_FAILOVERS_AFTER_FAULTS)
      this.#fail('L6', `${this.#failoversAfterFaults} members were elected for promotion after the last fault`);
    this.#automaticFailoverAtMs = before.proposal?.trigger.startsWith('primary-')
      ? this.#world.now
      : Number.NEGATIVE_INFINITY;
    this.#partitionFailoverAtMs =
      before.proposal?.trigger === 'primary-unheard' ? this.#world.now : Number.NEGATIVE_INFINITY;
    if (before.proposal?.trigger === 'primary-unheard') this.#checkWinnerReachable(before.rule!, rule);
    if (before.members[rule.primary]?.withoutReads === 'stopping') this.#checkCanHandOver(before, rule);
    this.#world.fireTrigger('election');
    const server = this.#world.servers.get(rule.primary)!;
    if (server.data !== 'whole') this.#fail('S8', `${rule.primary} was elected with an incomplete clone`);
    const lost = this.acknowledged.filter(
      record => !containsRecord(server.wal, record) || record.index >= server.flushed,
    );
    if (lost.length === 0) return;
    const accepted = before.intent?.kind === 'failover' && before.intent.acceptDataLoss;
    const async = before.durability.mode === 'async' && before.rule!.acks === 0;
    if (!accepted && !async && (isLossless || !before.rule!.protectionGap))
      this.#fail(
        'S4',
        `${rule.primary}, elected for term ${rule.term}, lacks ${lost.length} acknowledged writes, the first at ${lost[0]!.endLsn} of timeline ${lost[0]!.timeline}`,
      );
    this.acknowledged = this.acknowledged.filter(record => !lost.includes(record));
    if (async && !accepted)
      this.losses.push({
        holder: before.rule!.primary,
        term: rule.term,
        records: lost,
        fromLsn: walEndLsn(server.wal),
      });
  }

  /** L8: a member whose service is stopping is elected only if a member that stays has voted, and can succeed it. */
  #checkCanHandOver({ members }: ClusterState, { primary, term }: QuorumRule): void {
    const hasSuccessor = Object.values(members).some(
      ({ id, withoutReads }) => withoutReads !== 'stopping' && this.#world.agents.get(id)!.votedTerm === term,
    );
    if (!hasSuccessor) this.#fail('L8', `${primary} is stopping, and was elected for term ${term} without a successor`);
  }

  /** U: the successor of a partitioned primary is reachable by at least `acks` members. */
  #checkWinnerReachable(old: QuorumRule, { primary, term }: QuorumRule): void {
    const { agents, network } = this.#world;
    const reach = [...agents.keys()].filter(
      id =>
        id !== primary &&
        id !== old.primary &&
        (network.isConnected(id, primary) || network.unchangedMs(id, primary) < 3000),
    );
    if (reach.length < old.acks)
      this.#fail('U', `${primary} was elected for term ${term}, and only ${reach.length} members reach it`);
  }

  /** V: a primary is not replaced as partitioned while enough replicas can reach it. */
  #checkPartitionIsReal({ rule }: ClusterState, by: string): void {
    const { agents, servers, network } = this.#world;
    if (rule === null || !servers.get(rule.primary)?.isPrimary) return;
    const connected = rule.cohort.filter(
      id =>
        agents.get(id)!.isRunning &&
        servers.get(id)!.alive &&
        network.isConnected(id, rule.primary) &&
        network.isConnected(id, STORE_NODE) &&
        Math.min(network.unchangedMs(id, rule.primary), network.unchangedMs(id, STORE_NODE)) > 3000,
    );
    if (connected.length >= rule.acks)
      this.#fail('V', `${by} would replace ${rule.primary}, which ${connected.join(', ')} can reach`);
  }

  /** V: a primary is not declared lost while a replica that is visible to the proposer streams from it. */
  #checkProposal(after: ClusterState, by: string): void {
    this.#checkNoFlapping(after, by);
    if (after.proposal!.trigger === 'primary-unheard') this.#checkPartitionIsReal(after, by);
    if (after.proposal!.trigger !== 'primary-lost' || after.rule === null) return;
    const world = this.#world;
    const primary = world.servers.get(after.rule.primary);
    if (!primary?.isPrimary || primary.frozen) return;
    for (const [id, connection] of primary.connections) {
      const agent = world.agents.get(id)!;
      const steady =
        connection.replica.receiver === connection &&
        world.now - connection.replica.lastMessageAtMs < 300 &&
        world.now - connection.steadySinceMs > 1500;
      if (agent.isRunning && steady && world.isUndisturbed(id) && world.isUndisturbed(by))
        this.#fail('V', `${by} declared ${primary.id} lost while ${id} streams from it`);
    }
  }

  /**
   * L2: a responding primary is not replaced soon after another failover. For a partition, only an earlier partition
   * failover counts. Agents that did not see the earlier failover rely on the wall clock, and are exempt.
   */
  #checkNoFlapping({ proposal, rule }: ClusterState, by: string): void {
    const world = this.#world;
    const isPartition = proposal!.trigger === 'primary-unheard';
    if ((proposal!.trigger !== 'primary-failing' && !isPartition) || rule === null) return;
    const agent = world.agents.get(by)!;
    const sinceMs = world.now - (isPartition ? this.#partitionFailoverAtMs : this.#automaticFailoverAtMs);
    const sawTermBegin = agent.monotonicMs - agent.startedAtMs > 1.02 * sinceMs + 1000;
    const primary = world.servers.get(rule.primary)!;
    if (sawTermBegin && primary.isPrimary && !primary.frozen && sinceMs < 0.98 * world.config.flapBlockMs)
      this.#fail(
        'L2',
        `${by} would replace ${rule.primary}, which is responsive, ${Math.round(sinceMs)} ms after the last failover`,
      );
  }

  /** S1: no timeline is started twice. S4 is checked again in `primaryRuns`, right after the promotion. */
  promoted(server: SimPostgres): void {
    this.#world.trace(server.id, `promoted to timeline ${server.timeline}`);
    if (this.#promotedTimelines.has(server.timeline))
      this.#fail('S1', `timeline ${server.timeline} was started twice, now by ${server.id}`);
    this.#promotedTimelines.add(server.timeline);
  }

  primaryRuns(server: SimPostgres): void {
    this.checkQuorumIntersection(server);
    const rule = this.#world.store.state.rule;
    if (rule === null || rule.primary !== server.id || rule.timeline !== server.timeline) return;
    const lost = this.acknowledged.find(record => !containsRecord(server.wal, record));
    if (lost)
      this.#fail(
        'S4',
        `${server.id} is the primary of term ${rule.term} without the acknowledged write at ${lost.endLsn}`,
      );
  }

  /** S5: every set that can acknowledge now intersects every set that can elect. */
  checkQuorumIntersection(server: SimPostgres): void {
    const rule = this.#world.store.state.rule;
    if (
      rule === null ||
      rule.acks === 0 ||
      !server.isPrimary ||
      rule.primary !== server.id ||
      rule.timeline !== server.timeline
    )
      return;
    const sets = [server.commitQuorum, ...[...server.connections.values()].map(connection => connection.set)]
      .filter(set => !isUnsatisfiable(set))
      .map(toAckSet);
    if (sets.length === 0) return;
    const acks = Math.min(...sets.map(set => set.acks));
    const members = new Set(sets.flatMap(set => set.cohort));
    const outsiders = [...members].filter(id => !rule.cohort.includes(id)).length;
    if (acks - outsiders < rule.acks)
      this.#fail(
        'S5',
        `${server.id} may acknowledge with ${acks} of ${[...members].join(',')}, while the store has ${rule.acks} of ${rule.cohort.join(',')}`,
      );
  }

  /** S3: called when a commit is acknowledged to a client. A replaced primary must not do that. */
  acknowledge(record: SimWalRecord, server: SimPostgres, isSyncCommit: boolean): void {
    this.acknowledgements++;
    const rule = this.#world.store.state.rule!;
    const leads = rule.primary === server.id && rule.timeline === server.timeline;
    const leader = this.#world.servers.get(rule.primary)!;
    if (!leads && rule.timeline > server.timeline && !containsRecord(leader.wal, record)) {
      const agent = this.#world.agents.get(server.id)!;
      const starts = agent.monotonicMs - agent.startedAtMs < this.#world.config.leaseMs + 300;
      const cannotFenceYet =
        !agent.isRunning || starts || this.#world.now - agent.thawedAtMs < 250 || this.#world.isLossAccepted;
      if (isSyncCommit || !cannotFenceYet)
        this.#fail(
          'S3',
          `${server.id} of timeline ${server.timeline} acknowledged a write while ${rule.primary} is the primary of term ${rule.term}`,
        );
      return;
    }
    this.acknowledged.push(record);
  }

  /** S4: whatever a confirmed primary shows must never be lost. */
  confirmed(agent: SimAgent): void {
    const { wal } = agent.postgres;
    const rule = this.#world.store.state.rule!;
    if (rule.primary !== agent.id || rule.timeline !== agent.postgres.timeline) return;
    const upTo = Math.min(agent.openIndex, agent.postgres.flushed);
    for (let i = Math.max(0, upTo - 20); i < upTo; i++) this.acknowledged.push(wal[i]!);
  }

  /**
   * R1: the floor of a quorum read is at or past the commits that were acknowledged before the read began, except for
   * those whose loss an operator has accepted since.
   */
  foundFloor(floor: { readonly timeline: number; readonly lsn: bigint }, needed: readonly SimWalRecord[]): void {
    this.floors++;
    const missed = needed.find(
      record => (record.timeline > floor.timeline || record.endLsn > floor.lsn) && this.acknowledged.includes(record),
    );
    if (missed)
      this.#fail(
        'R1',
        `the floor ${floor.lsn} of timeline ${floor.timeline} misses the acknowledged write at ${missed.endLsn} of timeline ${missed.timeline}`,
      );
  }

  /** S7: a member that has voted acknowledges nothing for an older term. */
  replies(replica: SimPostgres, applicationName: string): void {
    const term = parseAnyApplicationName(applicationName)?.term ?? 0;
    const { votedTerm } = this.#world.agents.get(replica.id)!;
    if (votedTerm > term) this.#fail('S7', `${applicationName} acknowledges after it voted in term ${votedTerm}`);
  }

  /** S2: a promise is on disk before it is published, and is never withdrawn. */
  published(agent: SimAgent, report: MemberReport): void {
    if (report.promisedTerm < agent.publishedPromise)
      this.#fail('S2', `${agent.id} promised ${agent.publishedPromise}, and now ${report.promisedTerm}`);
    agent.publishedPromise = report.promisedTerm;
    if (getVoteFromReport(report, report.promisedTerm) !== null)
      agent.votedTerm = Math.max(agent.votedTerm, report.promisedTerm);
    else if (report.server.kind === 'replica' && report.server.followsAs !== null)
      agent.votedTerm = Math.min(agent.votedTerm, report.promisedTerm);
  }

  /** S8: no data is deleted or rewound unless a primary has every acknowledged write in it. */
  discardsData(agent: SimAgent, primary: MemberId): void {
    const server = this.#world.servers.get(primary)!;
    if (!server.isPrimary)
      this.#fail('S8', `${agent.id} discards its data while ${primary} is not acting as the primary`);
    const own = this.acknowledged.find(
      record => containsRecord(agent.postgres.wal, record) && !containsRecord(server.wal, record),
    );
    if (own) this.#fail('S8', `${agent.id} discards the acknowledged write at ${own.endLsn} that ${primary} lacks`);
  }

  /** L7: a member's data is replaced by a new copy only if it is damaged. */
  replacesData(agent: SimAgent, from: MemberId): void {
    if (!agent.postgres.isDamaged) this.#fail('L7', `${agent.id} is copied again although its data is intact`);
    this.discardsData(agent, from);
  }

  /** S13: no member runs initdb while any member has data, whether or not that member has reported. */
  runsInitdb({ id }: SimAgent): void {
    const holder = [...this.#world.servers.values()].find(server => server.data === 'whole');
    if (holder) this.#fail('S13', `${id} runs initdb although ${holder.id} has data`);
  }

  streams(prefix: boolean, primary: SimPostgres, replica: SimPostgres): void {
    if (!prefix) this.#fail('corrupt', `${replica.id} received WAL from ${primary.id} on top of a different history`);
  }

  /** S11: a paused cluster takes no automatic action. */
  decided(view: AgentView, decisions: readonly AgentDecision[]): void {
    if (view.state.paused === null) return;
    for (const { action } of decisions) {
      const refusal =
        action.kind === 'change-store' &&
        action.nextState.intent === null &&
        action.nextState.rule === view.state.rule &&
        action.nextState.proposal === view.state.proposal;
      const second = action.kind === 'fence' && view.state.rule?.primary !== view.self;
      if (!refusal && !second && action.kind !== 'alarm')
        this.#fail('S11', `${view.self} executes ${action.kind} while paused`);
    }
  }

  /** C1: a commit in doubt is reported as committed only if the server has it. */
  reportedCommitted(record: SimWalRecord, server: SimPostgres, isSyncCommit: boolean): void {
    if (!containsRecord(server.wal, record))
      this.#fail(
        'C1',
        `transaction ${record.xid} was reported as committed, but on ${server.id} that XID belongs to another transaction`,
      );
    this.#world.trace('router', `transaction ${record.xid} turned out to be committed`);
    this.acknowledge(record, server, isSyncCommit);
  }

  /**
   * C2: records the retry of a commit in doubt that was found to be rolled back. The original and the retry must never
   * both survive.
   */
  retried(record: SimWalRecord, again: SimWalRecord): void {
    this.#world.trace('router', `transaction ${record.xid} was rolled back, and is retried as ${again.xid}`);
    this.#retriedCommits.push([record, again]);
    this.#checkNoDuplicateCommit();
  }

  #checkNoDuplicateCommit(): void {
    const { activePrimary } = this.#world;
    const twice = this.#retriedCommits.find(
      both => activePrimary !== null && both.every(record => containsRecord(activePrimary.wal, record)),
    );
    if (twice) this.#fail('C2', `transaction ${twice[0].xid} was applied twice, the second time as ${twice[1].xid}`);
  }

  /**
   * S12: a member that is cloned without having started cannot correct the recorded loss. It saves its diverged WAL
   * instead, and an event reports the size.
   */
  savesDivergedWal({ id }: SimAgent): void {
    this.losses = this.losses.filter(({ holder }) => holder !== id);
  }

  /**
   * S12: at the end of a run, the history records every asynchronous loss in full, unless the old primary was
   * re-elected with all its WAL.
   */
  atEnd(): void {
    this.#checkNoDuplicateCommit();
    const { history, members } = this.#world.store.state;
    const { activePrimary } = this.#world;
    for (const { holder, term, records, fromLsn } of this.losses) {
      const last = records.findLast(record => activePrimary !== null && !containsRecord(activePrimary.wal, record));
      if (last === undefined || members[holder] === undefined) continue;
      const bytes = lagBytes(last.endLsn, fromLsn);
      const reported = history.find(record => record.term === term)?.lostBytes ?? 0;
      if (reported < bytes) this.#fail('S12', `term ${term} lost ${bytes} bytes, and ${reported} were reported`);
    }
  }
}

function describeState({ rule, proposal, intent, paused }: ClusterState): string {
  const r =
    rule &&
    `term ${rule.term} ${rule.primary} [${rule.cohort.join(',')}] acks ${rule.acks} tl ${rule.timeline}${rule.established ? '' : ' not established'}`;
  return `${r} proposal ${proposal?.term}${intent ? ` ${intent.kind}` : ''}${paused ? ' paused' : ''}`;
}
