// Mutation testing for the simulator. Each mutation injects one bug into the protocol, and `mutations.slow.test.ts`
// verifies that an invariant catches it.

import type {
  ClusterState,
  MemberReport,
  PeerReachability,
  ServerReport,
  WalPosition,
} from '../../src/cluster/index.ts';
import { formatReplicaApplicationName, parseAnyApplicationName } from '../../src/cluster/index.ts';
import type { AgentDecision, AgentView } from '../../src/failover/index.ts';
import { isElectionInProgress } from '../../src/failover/index.ts';
import { isMemberLive } from '../../src/failover/model/view-queries.ts';
import type { CommitStatusStep } from '../../src/routing/index.ts';
import type { SimAgent } from './cluster/agent.ts';
import type { SimPostgres } from './cluster/postgres.ts';
import { FIRST_LSN, type SimWalRecord } from './cluster/wal.ts';

/** Hooks that inject a bug into `decide`, the agent or the simulated PostgreSQL. The base class injects none. */
export class Mutation {
  readonly syncsPromise: boolean = true;
  readonly namesBeforePromotion: boolean = true;
  readonly resolvesSwapFirst: boolean = true;
  readonly hidesHalfClones: boolean = true;
  readonly cancelledCountsAsAcknowledged: boolean = false;
  readonly answersWhileReplaying: boolean = false;
  /** When the new primary's transaction ID boundary is read. */
  readonly boundaryWhen: 'before-promotion' | 'when-it-is-open' | 'never' = 'before-promotion';
  /** Where a quorum read gets the rule, and whether it does so before it asks the members. */
  readonly quorumReadOrder: 'store-first' | 'members-first' | 'cached-rule' = 'store-first';

  /** Alters the view that `decide` receives. */
  view(view: AgentView, _agent: SimAgent): AgentView {
    return view;
  }

  decisions(decisions: readonly AgentDecision[], _view: AgentView, _agent: SimAgent): readonly AgentDecision[] {
    return decisions;
  }

  report(report: MemberReport, _agent: SimAgent): MemberReport {
    return report;
  }

  observe(postgres: SimPostgres): ServerReport {
    return postgres.observe();
  }

  /** The end of WAL that a replica reports while it is still replaying after a restart. */
  uncertainEnd(_end: WalPosition, _wal: readonly SimWalRecord[]): WalPosition | null {
    return null;
  }

  leaseSent(_agent: SimAgent, sentAtMs: number): number {
    return sentAtMs;
  }

  /** Alters how a router resolves a commit that had no response. */
  commitLookup(commitLookup: CommitStatusStep): CommitStatusStep {
    return commitLookup;
  }

  /** Alters the state from which a quorum read computes its floor. */
  quorumReadState(state: ClusterState): ClusterState {
    return state;
  }

  halfClone(_postgres: SimPostgres, _source: SimPostgres): void {}

  /** Alters the state that starts the promotion of a standby cluster. */
  promotion(state: ClusterState): ClusterState {
    return state;
  }
}

const withRule = (view: AgentView, change: Partial<NonNullable<AgentView['state']['rule']>>): AgentView =>
  view.state.rule === null ? view : { ...view, state: { ...view.state, rule: { ...view.state.rule, ...change } } };

/** A single vote wins an election. */
class OneVoteElects extends Mutation {
  override view(view: AgentView): AgentView {
    const rule = view.state.rule;
    if (rule === null || !isElectionInProgress(view.state) || rule.acks === 0) return view;
    return withRule(view, { acks: rule.cohort.length, before: [] });
  }
}

/** An election under an unestablished rule ignores the earlier rules. */
class NoJointRules extends Mutation {
  override view(view: AgentView): AgentView {
    return isElectionInProgress(view.state) ? withRule(view, { before: [] }) : view;
  }
}

/** The store records a smaller cohort before its members have every acknowledged write. */
class NoBarrier extends Mutation {
  override view(view: AgentView, agent: SimAgent): AgentView {
    const names = agent.postgres.namesText;
    return { ...view, local: { ...view.local, appliedSynchronousNames: { names, lsn: 0n } } };
  }
}

class PromoteBeforeNames extends Mutation {
  override readonly namesBeforePromotion: boolean = false;
}

/** A primary accepts clients before its replicas have flushed its WAL. */
class OpensBeforeEstablished extends Mutation {
  override view(view: AgentView): AgentView {
    const { rule } = view.state;
    const member = view.members[view.self];
    if (
      rule === null ||
      member?.report.server.kind !== 'primary' ||
      isElectionInProgress(view.state) ||
      view.local.startupBarrier?.confirmed
    )
      return view;
    const { server } = member.report;
    const sender = {
      state: 'streaming',
      sentLsn: null,
      writeLsn: null,
      flushLsn: 1n << 62n,
      replayLsn: null,
      syncPriority: 1,
    };
    const senders = rule.cohort.map(id =>
      Object.assign({ applicationName: formatReplicaApplicationName(id, rule.term) }, sender),
    );
    return {
      ...view,
      members: {
        ...view.members,
        [view.self]: { ...member, report: { ...member.report, server: { ...server, senders } } },
      },
    };
  }
}

class PromiseNotSynced extends Mutation {
  override readonly syncsPromise: boolean = false;
}

/** After a restart, the receive LSN (which is at the start of a segment) is mistaken for the end of the WAL on disk. */
class ReceiveLsnAfterRestart extends Mutation {
  override uncertainEnd(end: WalPosition): WalPosition {
    return { ...end, lsn: end.lsn > FIRST_LSN + 2000n ? end.lsn - 2000n : FIRST_LSN };
  }
}

/** The lease is measured on the wall clock, which can jump. */
class WallClockLease extends Mutation {
  override view(view: AgentView, agent: SimAgent): AgentView {
    const { wallJumpMs } = agent;
    return {
      ...view,
      local: { ...view.local, leaseRenewalSentAtMs: view.local.leaseRenewalSentAtMs - Math.min(0, wallJumpMs) },
    };
  }
}

/** Positions are compared by LSN, ignoring their timelines. */
class LsnOnly extends Mutation {
  override view(view: AgentView): AgentView {
    const { rule } = view.state;
    if (rule === null || !isElectionInProgress(view.state)) return view;
    const members = Object.fromEntries(
      Object.entries(view.members).map(([id, member]) => {
        const { server } = member.report;
        if (server.kind !== 'replica' || server.walEnd === null) return [id, member];
        const walEnd = { ...server.walEnd, timeline: rule.timeline };
        return [id, { ...member, report: { ...member.report, server: { ...server, walEnd } } }];
      }),
    );
    return { ...view, members };
  }
}

/** The remains of an unfinished clone pass for a data directory. */
class HalfCloneElectable extends Mutation {
  override readonly hidesHalfClones: boolean = false;

  override halfClone(postgres: SimPostgres, source: SimPostgres): void {
    postgres.systemId = source.systemId;
    postgres.wal = source.wal.slice(0, Math.max(1, source.flushed >> 1));
    postgres.flushed = postgres.wal.length;
    postgres.timeline = source.timeline;
    postgres.history = source.history;
  }

  override observe(postgres: SimPostgres): ServerReport {
    if (postgres.data === 'partial' && postgres.wal.length > 0)
      return {
        kind: 'replica',
        timeline: postgres.timeline,
        history: postgres.history,
        receiveLsn: null,
        replayLsn: null,
        walEnd: { timeline: postgres.timeline, lsn: postgres.lsnAt(postgres.flushed), history: postgres.history },
        receiver: null,
        replayPaused: false,
        followsAs: null,
      };
    return postgres.observe();
  }

  override report(report: MemberReport): MemberReport {
    return { ...report, operation: null };
  }
}

/** Streaming replicas do not veto a failover. */
class NoVeto extends Mutation {
  override view(view: AgentView): AgentView {
    const members = Object.fromEntries(
      Object.entries(view.members).map(([id, member]) => {
        const { server } = member.report;
        if (id === view.self || server.kind !== 'replica' || server.receiver === null) return [id, member];
        return [
          id,
          {
            ...member,
            report: {
              ...member.report,
              server: { ...server, receiver: { ...server.receiver, lastMessageAgeMs: 1e6 } },
            },
          },
        ];
      }),
    );
    const self = members[view.self];
    if (self?.report.server.kind === 'replica' && self.report.server.receiver !== null) {
      const { server } = self.report;
      members[view.self] = {
        ...self,
        report: { ...self.report, server: { ...server, receiver: { ...server.receiver!, lastMessageAgeMs: 1e6 } } },
      };
    }
    return { ...view, members };
  }
}

/** Synchronous names are changed while the outcome of a compare-and-swap is unknown. */
class IgnoresUnresolvedSwap extends Mutation {
  override readonly resolvesSwapFirst: boolean = false;
}

/** A member votes as soon as it has promised, while it is still streaming. */
class VotesBeforeIsolation extends Mutation {
  override report(report: MemberReport): MemberReport {
    const { server } = report;
    if (
      server.kind === 'replica' &&
      server.walEnd !== null &&
      server.followsAs !== null &&
      (parseAnyApplicationName(server.followsAs)?.term ?? 0) < report.promisedTerm
    )
      return { ...report, server: { ...server, followsAs: null, receiver: null } };
    return report;
  }

  override decisions(decisions: readonly AgentDecision[]): readonly AgentDecision[] {
    return decisions.filter(({ action }) => action.kind !== 'isolate');
  }
}

/** A commit whose wait for replicas was cancelled is acknowledged to the client. */
class CancelledWaitAcknowledged extends Mutation {
  override readonly cancelledCountsAsAcknowledged: boolean = true;
}

/** A primary with acks 0 is not fenced when its lease expires. */
class NoLeaseFence extends Mutation {
  override decisions(decisions: readonly AgentDecision[], view: AgentView): readonly AgentDecision[] {
    return view.state.rule?.acks === 0 ? decisions.filter(({ action }) => action.kind !== 'fence') : decisions;
  }
}

const withReachability = (
  view: AgentView,
  change: (sight: PeerReachability, others: readonly string[]) => PeerReachability,
): AgentView => ({
  ...view,
  members: Object.fromEntries(
    Object.entries(view.members).map(([id, member]) => {
      const others = Object.keys(view.state.members).filter(each => each !== id);
      const { sight } = member.report;
      return [id, sight ? { ...member, report: { ...member.report, sight: change(sight, others) } } : member];
    }),
  ),
});

/** Replicas that receive nothing from the primary count as partitioned, even if they can reach it. */
class SilenceCountsAsPartition extends Mutation {
  override view(view: AgentView): AgentView {
    return withReachability(view, (sight, others) => ({ ...sight, lost: others }));
  }
}

/** The successor of a partitioned primary need not be reachable. */
export class IgnoresWinnerReachability extends Mutation {
  override view(view: AgentView): AgentView {
    return withReachability(view, (sight, others) => ({ ...sight, reached: others }));
  }
}

/** Partitioned primaries are replaced without a cooldown. */
export class IgnoresFailoverCooldown extends Mutation {
  override view(view: AgentView): AgentView {
    const history = view.state.history.map(record =>
      record.trigger === 'primary-unheard' ? { ...record, trigger: 'operator' as const } : record,
    );
    return { ...view, state: { ...view.state, history } };
  }
}

/** A promoted standby cluster assumes that every member has all the WAL of the standby leader. */
export class PromotesAnyStandbyMember extends Mutation {
  override promotion(state: ClusterState): ClusterState {
    const cohort = Object.keys(state.members).filter(id => id !== state.rule!.primary);
    return { ...state, rule: { ...state.rule!, cohort, acks: cohort.length } };
  }
}

/** The next primary is asked about a transaction ID that it may have reassigned. */
class NoXidBoundary extends Mutation {
  override readonly boundaryWhen = 'never';

  override commitLookup(commitLookup: CommitStatusStep): CommitStatusStep {
    return commitLookup.kind === 'unknown' ? { kind: 'query-status' } : commitLookup;
  }
}

/** The boundary is read after the new primary has already assigned transaction IDs. */
class LateXidBoundary extends Mutation {
  override readonly boundaryWhen = 'when-it-is-open';
}

/** A commit that had no response is assumed to be rolled back. */
class RetriesWithoutStatusCheck extends Mutation {
  override commitLookup(commitLookup: CommitStatusStep): CommitStatusStep {
    return commitLookup.kind === 'wait' ? commitLookup : { kind: 'rolled-back' };
  }
}

/** A cluster without a primary counts as new, and a member that has not reported counts as empty. */
class InitdbWithoutCreation extends Mutation {
  override view(view: AgentView, agent: SimAgent): AgentView {
    const { state } = view;
    if (state.rule !== null) return view;
    const members = Object.entries(state.members).filter(([id]) => isMemberLive(view, id, agent.monotonicMs));
    const creation = { initdb: true, members: 1 };
    return { ...view, state: { ...state, creation, members: Object.fromEntries(members) } };
  }
}

class ReadsWithCachedRule extends Mutation {
  override readonly quorumReadOrder = 'cached-rule';
}

class AsksMembersFirst extends Mutation {
  override readonly quorumReadOrder = 'members-first';
}

/** The answer of a single replica is a floor. */
class OneAnswerIsFloor extends Mutation {
  override quorumReadState(state: ClusterState): ClusterState {
    const { rule } = state;
    return rule?.acks ? { ...state, rule: { ...rule, acks: rule.cohort.length } } : state;
  }
}

/** A restarted replica answers a quorum read with its replay position. */
class AnswersWhileReplaying extends Mutation {
  override readonly answersWhileReplaying: boolean = true;
}

export const MUTATIONS: Readonly<Record<string, new () => Mutation>> = {
  'a single vote wins an election': OneVoteElects,
  'rules before the current one are ignored': NoJointRules,
  'a smaller cohort is stored without a barrier': NoBarrier,
  'a replica is promoted before synchronous_standby_names is set': PromoteBeforeNames,
  'an older term counts before the new one is established': OpensBeforeEstablished,
  'the promise is not synced to disk': PromiseNotSynced,
  'the receive LSN is used as the end of WAL after a restart': ReceiveLsnAfterRestart,
  'the lease uses the wall clock': WallClockLease,
  'LSNs are compared across timelines': LsnOnly,
  'a half-cloned member is electable': HalfCloneElectable,
  'the veto of streaming replicas is ignored': NoVeto,
  'synchronous_standby_names changes while a store write is unresolved': IgnoresUnresolvedSwap,
  'a member votes before it is isolated': VotesBeforeIsolation,
  'a cancelled wait counts as acknowledged': CancelledWaitAcknowledged,
  'the primary is not fenced when its lease expires': NoLeaseFence,
  'a primary that sends no reports is replaced although it is reachable': SilenceCountsAsPartition,
  'the status of a lost commit is queried without an XID boundary': NoXidBoundary,
  'the XID boundary is taken after the promotion': LateXidBoundary,
  'a commit without a response is retried without a status check': RetriesWithoutStatusCheck,
  'initdb runs whenever no member has reported data': InitdbWithoutCreation,
  'a quorum read uses a cached rule': ReadsWithCachedRule,
  'a quorum read asks the members before the store': AsksMembersFirst,
  'a quorum read asks one replica': OneAnswerIsFloor,
  'a quorum read counts a replica that is still replaying after a restart': AnswersWhileReplaying,
};

export const NO_MUTATION: Mutation = new Mutation();
