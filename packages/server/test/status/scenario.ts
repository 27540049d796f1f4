// Builds the inputs of the status of a cluster with three members, which is healthy unless the scenario says otherwise.

import type {
  ClusterState,
  MemberReport,
  PrimaryServerReport,
  QuorumRule,
  ReplicaServerReport,
  ServerReport,
} from '@understudy/core/cluster';
import { buildTopology, LagTracker } from '@understudy/core/routing';
import { makeReport, threeMembers } from '../../../store/test/fixture.ts';
import type { RouterStatus } from '../../src/api/types.ts';
import type { ClusterParts, StatusInputs, StoreContact } from '../../src/status/status-inputs.ts';

export const RULE: QuorumRule = {
  term: 1,
  primary: 'n1',
  cohort: ['n2', 'n3'],
  acks: 1,
  timeline: 1,
  established: true,
  before: [],
};

export const primary = (change: Partial<PrimaryServerReport> = {}): PrimaryServerReport => ({
  kind: 'primary',
  timeline: 1,
  history: [],
  insertLsn: 0x3000060n,
  flushLsn: 0x3000060n,
  senders: [],
  synchronousNames: '',
  synchronousNamesInForce: true,
  ...change,
});

export const replica = (id: string, change: Partial<ReplicaServerReport> = {}): ReplicaServerReport => ({
  kind: 'replica',
  timeline: 1,
  history: [],
  receiveLsn: 0x3000060n,
  replayLsn: 0x3000060n,
  walEnd: null,
  receiver: { applicationName: `${id}_t1`, streaming: true, lastMessageAgeMs: 1 },
  replayPaused: false,
  followsAs: `${id}_t1`,
  ...change,
});

export interface Scenario {
  readonly state?: Partial<ClusterState>;
  readonly servers?: Readonly<Record<string, ServerReport>>;
  readonly reports?: Readonly<Record<string, Partial<MemberReport>>>;
  readonly ages?: Readonly<Record<string, number>>;
  readonly agentsEnded?: readonly string[];
  readonly lag?: LagTracker;
  /** The time since n2, which builds the status, last had contact with the store. */
  readonly silentMs?: number;
  readonly router?: RouterStatus;
  readonly parts?: ClusterParts;
  readonly contact?: Partial<StoreContact>;
  readonly managedSinceMs?: number;
  readonly previousStartedAtMs?: number;
}

/** Returns the status of a healthy three-member cluster, with the given overrides. */
export function inputsOf({
  state: change = {},
  servers = {},
  reports = {},
  ages = {},
  agentsEnded = [],
  lag = new LagTracker(),
  silentMs = 0,
  contact = {},
  parts,
  managedSinceMs = 0,
  previousStartedAtMs,
  router = { clients: 1, reads: {}, writes: 2, held: 0, pid: 5 },
}: Scenario = {}): StatusInputs {
  const state: ClusterState = { ...threeMembers(), systemId: '42', rule: RULE, ...change };
  const all: Record<string, ServerReport> = { n1: primary(), n2: replica('n2'), n3: replica('n3'), ...servers };
  const latest = new Map(
    Object.entries(all).map(([id, server]) => [
      id,
      makeReport(id, { server, openTerm: id === 'n1' ? 1 : null, postmasterPid: 9, ...reports[id] }),
    ]),
  );
  const drain = state.intent ? { intentId: state.intent.id, untilMs: 0 } : null;
  return {
    state,
    topology: buildTopology(state, latest, drain),
    reports: new Map(
      [...latest].map(([id, report]) => [
        id,
        { report, ageMs: ages[id] ?? 10, hasAgentExited: agentsEnded.includes(id), previousStartedAtMs },
      ]),
    ),
    operationInputs: {
      state,
      reports: new Map([...latest].filter(([id]) => (ages[id] ?? 0) <= 2000)),
      newMemberLocation: 'elsewhere',
      isRestartRunning: false,
    },
    agentPids: new Map([['n1', 77]]),
    router,
    ...(parts && { parts }),
    endpoints: { router: 'postgres://x', http: 'http://y' },
    lagTracker: lag,
    nowMs: 10_000,
    unreachableAfterMs: 2000,
    replicaTimeoutMs: 5000,
    managedSinceMs,
    supervisorPid: 1,
    dataDirectory: '/data',
    archive: null,
    storeContact: {
      member: 'n2',
      sinceContactMs: silentMs,
      problem: 'unreachable',
      sinceLeadershipProofMs: Number.POSITIVE_INFINITY,
      ...contact,
    },
  };
}
