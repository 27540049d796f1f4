// Builders for the cluster states, reports and views of the failover unit tests. The default is a healthy cluster of
// three in term 7, with n1 as the primary.

import type {
  ClusterState,
  MemberId,
  MemberReport,
  MemberSpec,
  PrimaryServerReport,
  QuorumRule,
  ReplicaServerReport,
  ServerReport,
} from '../../src/cluster/index.ts';
import { DEFAULT_FAILOVER_CONFIG, formatReplicaApplicationName } from '../../src/cluster/index.ts';
import type { AgentView, LocalAgentState } from '../../src/failover/index.ts';
import { formatSynchronousStandbyNames } from '../../src/failover/index.ts';

export const NOW_MS = 100_000;

export const DEFAULT_RULE: QuorumRule = {
  term: 7,
  primary: 'n1',
  cohort: ['n2', 'n3'],
  acks: 1,
  timeline: 4,
  established: true,
  before: [],
};

export const DEFAULT_HISTORY = [{ timeline: 2, endLsn: 500n }];

export function memberSpec(id: MemberId, change: Partial<MemberSpec> = {}): MemberSpec {
  return {
    id,
    host: `${id}.test`,
    port: 5432,
    priority: 100,
    nofailover: false,
    nosync: false,
    zone: null,
    applyDelayMs: 0,
    follows: null,
    readWeight: 100,
    lifecycle: 'member',
    ...change,
  };
}

export function buildState(change: Partial<ClusterState> = {}): ClusterState {
  return {
    schema: 1,
    name: 'main',
    systemId: '42',
    proposal: { term: 7, by: 'n1', trigger: 'primary-lost', atMs: 0, noticedMs: 0 },
    rule: DEFAULT_RULE,
    members: { n1: memberSpec('n1'), n2: memberSpec('n2'), n3: memberSpec('n3') },
    intent: null,
    paused: null,
    durability: { mode: 'quorum', acks: 1, whenAlone: 'continue', acksFrom: 'any-zone', maxLossBytes: 1000 },
    history: [],
    ...change,
  };
}

export function primary(change: Partial<PrimaryServerReport> = {}): PrimaryServerReport {
  return {
    kind: 'primary',
    timeline: 4,
    history: DEFAULT_HISTORY,
    insertLsn: 1000n,
    flushLsn: 1000n,
    senders: ['n2', 'n3'].map(id => ({
      applicationName: formatReplicaApplicationName(id, 7),
      state: 'streaming',
      sentLsn: 1000n,
      writeLsn: 1000n,
      flushLsn: 1000n,
      replayLsn: 1000n,
      syncPriority: 1,
    })),
    synchronousNames: formatSynchronousStandbyNames(DEFAULT_RULE, 7),
    synchronousNamesInForce: true,
    ...change,
  };
}

export function replica(change: Partial<ReplicaServerReport> = {}): ReplicaServerReport {
  return {
    kind: 'replica',
    timeline: 4,
    history: DEFAULT_HISTORY,
    receiveLsn: 1000n,
    replayLsn: 1000n,
    walEnd: { timeline: 4, lsn: 1000n, history: DEFAULT_HISTORY },
    receiver: null,
    replayPaused: false,
    followsAs: null,
    ...change,
  };
}

export function streaming(id: MemberId, change: Partial<ReplicaServerReport> = {}): ReplicaServerReport {
  const applicationName = formatReplicaApplicationName(id, 7);
  return replica({
    followsAs: applicationName,
    receiver: { applicationName, streaming: true, lastMessageAgeMs: 100 },
    ...change,
  });
}

export function report(id: MemberId, server: ServerReport, change: Partial<MemberReport> = {}): MemberReport {
  return {
    id,
    sequence: 1,
    promisedTerm: 7,
    systemId: '42',
    server,
    operation: null,
    postmasterPid: 1,
    serverVersion: 180000,
    openTerm: null,
    alarms: [],
    ...change,
  };
}

const LOCAL: LocalAgentState = {
  promisedTerm: 7,
  busy: false,
  repair: { attempts: 0, lastAttemptAtMs: 0 },
  startedAtMs: 0,
  leaseRenewalSentAtMs: NOW_MS,
  startupBarrier: { term: 7, barrierLsn: 900n, confirmed: true, recordedAtWallMs: 0 },
  appliedSynchronousNames: null,
  observed: { proposalAtMs: 50_000, ruleAtMs: 50_000, intentAtMs: 50_000, primaryActiveAtMs: NOW_MS },
  lastStreamedAtMs: { n2: NOW_MS, n3: NOW_MS },
  cascade: { upstreamStreamedAtMs: NOW_MS, followingSinceMs: 50_000 },
  primaryFlush: null,
  routersDrained: false,
  managedSlots: null,
  slots: [],
};

export interface ViewParts {
  readonly self: MemberId;
  readonly reports: readonly MemberReport[];
  readonly state?: Partial<ClusterState>;
  readonly local?: Partial<LocalAgentState> | undefined;
  /** For each listed member, the time since its last report. */
  readonly silentMs?: Readonly<Record<MemberId, number>>;
  readonly storeSyncedAtMs?: number;
}

export function buildView({
  self,
  reports,
  state = {},
  local = {},
  silentMs = {},
  storeSyncedAtMs = NOW_MS,
}: ViewParts): AgentView {
  const members = Object.fromEntries(
    reports.map(each => [each.id, { report: each, lastSeenAtMs: NOW_MS - (silentMs[each.id] ?? 0) }]),
  );
  const promisedTerm = reports.find(each => each.id === self)?.promisedTerm ?? 7;
  return {
    self,
    config: DEFAULT_FAILOVER_CONFIG,
    state: buildState(state),
    members,
    local: { ...LOCAL, promisedTerm, ...local },
    storeSyncedAtMs,
    wallMs: 1_700_000_000_000,
  };
}

/** Returns the reports of a healthy cluster of three, with `servers` overriding individual servers. */
export function healthyReports(servers: Readonly<Record<MemberId, ServerReport>> = {}): readonly MemberReport[] {
  return [
    report('n1', servers['n1'] ?? primary(), { openTerm: 7 }),
    report('n2', servers['n2'] ?? streaming('n2')),
    report('n3', servers['n3'] ?? streaming('n3')),
  ];
}
