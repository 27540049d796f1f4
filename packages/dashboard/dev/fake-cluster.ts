// A simulated cluster for developing the dashboard.

import type { ArchiveStatus } from '@understudy/core/archive';
import {
  type ClusterEvent,
  type ClusterState,
  type EventKind,
  formatLsn,
  type MemberId,
  type TermRecord,
  UnderstudyError,
} from '@understudy/core/cluster';
import { checkOperation } from '@understudy/core/failover';
import {
  buildState,
  DEFAULT_RULE,
  memberSpec,
  primary,
  report,
  streaming,
} from '../../core/test/failover/view-builder.ts';
import type {
  ClusterFacade,
  OperationPlanWithWarnings,
  OperationRequest,
  OperationResult,
  TourController,
} from '../../server/src/api/facade.ts';
import type { MemberStatus, StatusDocument, TourStatus } from '../../server/src/api/types.ts';

/** The state of a member in a scenario. */
export interface FakeMember {
  role: MemberStatus['role'];
  state: MemberStatus['state'];
  timeline: number | null;
  /** Replication lag in bytes and in time. */
  lagBytes: number;
  lagMs: number;
  inCohort: boolean;
  detail: string | null;
  /** The member's relative share of the reads. */
  weight: number;
  applyDelayMs?: MemberStatus['applyDelayMs'];
  cascade?: MemberStatus['cascade'];
}

/** Rejects an operation that is not simulated. */
export const refuse = (): Promise<never> =>
  Promise.reject(new UnderstudyError('intent-refused', { why: 'This cluster is simulated.' }));

/**
 * For development only. Replaces the supervisor behind the real HTTP API, so that the page can be viewed in states that
 * are hard to produce. All its figures are made up.
 */
export class FakeCluster implements ClusterFacade {
  readonly activity: ClusterFacade['activity'] = {
    list: async () => ({ total: 0, groups: [], sessions: [], missingMembers: [], missingProxies: [] }),
    stop: async filter => ({ ...(await this.activity.list(filter)), message: 'Nothing matched.', stopped: 0 }),
    reconnect: async () => ({ message: 'Closed 0 pooled backends.' }),
  };
  readonly declarations: ClusterFacade['declarations'] = {
    apply: async () => ({ changes: [], remaining: [], notes: [] }),
  };
  readonly extensions: ClusterFacade['extensions'] = {
    add: async ({ name }) => ({ message: `${name} is ready.`, member: null, term: 1 }),
    indexStatistics: async () => ({ indexes: [], missingMembers: [] }),
    statementStatistics: async () => ({ statements: [], missingMembers: [] }),
  };

  readonly settings: ClusterFacade['settings'] = {
    read: async () => ({ cluster: {}, members: [], processes: {} }),
    change: refuse,
  };
  readonly access: ClusterFacade['access'] = { read: () => null, replace: refuse };
  readonly testing: ClusterFacade['testing'] = { perform: refuse, killPrimary: refuse };
  readonly token = 'dev';
  readonly members = new Map<MemberId, FakeMember>();
  term = 3;
  primary: MemberId | null = 'n1';
  paused = false;
  clients = 24;
  readRate = 1480;
  writeRate = 15;
  held = 0;
  lsn = 0x3_0040_0060n;
  alarms: { member: MemberId; code: string; message: string }[] = [];
  archive: ArchiveStatus | undefined;
  endpoint = '127.0.0.1:5432';
  readonly history: TermRecord[] = [];
  readonly #now: () => number;
  readonly #events: ClusterEvent[] = [];
  readonly #listeners = new Set<(event: ClusterEvent) => void>();
  readonly #reads = new Map<MemberId, number>();
  #writes = 4210;

  constructor(now: () => number) {
    this.#now = now;
    for (const id of ['n1', 'n2', 'n3']) this.members.set(id, healthyReplica());
    this.makePrimary('n1', 2);
    this.recordTerm(1, 'n1', 'bootstrap', 'The cluster was created.', 7_400_000);
    this.recordTerm(2, 'n2', 'switchover', 'An operator asked for n2.', 4_100_000);
  }

  addArchive(): void {
    const nowMs = this.#now();
    this.archive = {
      to: 's3://backups/main',
      state: 'archiving',
      why: null,
      oldestAtMs: nowMs - 6.5 * 86_400_000,
      newestAtMs: nowMs - 2000,
      newestLsn: formatLsn(this.lsn),
      behindBytes: 0,
      backups: 7,
      lastBackupAtMs: nowMs - 40_000_000,
      provenAtMs: nowMs - 39_000_000,
    };
  }

  /** Makes a member the primary of the current term, and the other running members its replicas. */
  makePrimary(id: MemberId, timeline: number): void {
    this.primary = id;
    for (const [other, member] of this.members) {
      if (member.state !== 'running') continue;
      Object.assign(member, healthyReplica(), {
        timeline,
        role: other === id ? 'primary' : 'replica',
        inCohort: other !== id,
      });
    }
  }

  emit(
    kind: EventKind,
    message: string,
    details: { member?: MemberId; agoMs?: number; inputs?: ClusterEvent['inputs'] } = {},
  ): void {
    const { member = null, agoMs = 0, inputs = {} } = details;
    const event = {
      id: this.#events.length + 1,
      atMs: this.#now() - agoMs,
      kind,
      member,
      term: this.term,
      message,
      inputs,
    };
    this.#events.push(event);
    for (const listener of this.#listeners) listener(event);
  }

  /** Advances the traffic counters by `ms` milliseconds. */
  simulateTraffic(ms: number): void {
    if (this.primary === null) return;
    const wobble = 0.85 + 0.3 * Math.abs(Math.sin(this.#now() / 9000)) + 0.08 * Math.sin(this.#now() / 700);
    this.#writes += Math.round((this.writeRate * wobble * ms) / 1000);
    this.lsn += BigInt(Math.round((this.writeRate * wobble * ms * 640) / 1000));
    const readers = [...this.members].filter(([, member]) => member.role === 'replica' && member.state === 'running');
    const weights = readers.reduce((sum, [, member]) => sum + member.weight, 0);
    for (const [id, member] of readers) {
      const reads = (this.readRate * wobble * ms * member.weight) / 1000 / weights;
      this.#reads.set(id, (this.#reads.get(id) ?? 0) + Math.round(reads));
    }
    this.#reads.set(
      this.primary,
      (this.#reads.get(this.primary) ?? 0) + Math.round((this.readRate * ms * 0.004) / 1000),
    );
  }

  async plan(request: OperationRequest): Promise<OperationPlanWithWarnings> {
    const ids = [...this.members.keys()];
    const running = ids.filter(id => this.members.get(id)!.state === 'running');
    const cohort = ids.filter(id => this.members.get(id)!.inCohort);
    const rule = { ...DEFAULT_RULE, primary: this.primary ?? 'n1', cohort, acks: Math.min(1, cohort.length) };
    const senders = running.map(id => ({ ...primary().senders[0]!, applicationName: streaming(id).followsAs! }));
    const reports = running.map(id =>
      id === this.primary ? report(id, primary({ senders }), { openTerm: rule.term }) : report(id, streaming(id)),
    );
    const members = Object.fromEntries(ids.map(id => [id, memberSpec(id)]));
    const inputs = {
      state: buildState({ rule, members, paused: this.paused ? { atMs: 0 } : null }),
      reports: new Map(reports.map(each => [each.id, each])),
      newMemberLocation: 'here',
      isRestartRunning: false,
    } as const;
    return { ...checkOperation(inputs, request), warnings: [] };
  }

  status(): StatusDocument {
    const cohort = [...this.members].filter(([, member]) => member.inCohort).map(([id]) => id);
    const acks = cohort.length > 0 ? 1 : 0;
    const isHealthy = [...this.members.values()].every(member => member.state === 'running' && member.role !== 'none');
    const verdict =
      this.primary === null ? 'no-primary' : isHealthy && acks > 0 && this.alarms.length === 0 ? 'healthy' : 'degraded';
    return {
      schema: 1,
      cluster: 'main',
      verdict,
      summary: this.#summary(verdict, acks),
      term: this.term,
      primary: this.primary,
      ...this.#describeLastChange(),
      paused: this.paused,
      durability: { mode: 'quorum', acks, cohort, protected: acks > 0 },
      endpoints: { router: `postgresql://app@${this.endpoint}/postgres`, http: 'http://127.0.0.1:8008' },
      members: [...this.members].map(([id, member], i) => this.#memberStatus(id, member, i)),
      router: {
        clients: this.clients,
        reads: Object.fromEntries(this.#reads),
        writes: this.#writes,
        held: this.held,
        pid: 4100,
      },
      reads: {
        periodMs: 60_000,
        onReplicas: 88_000,
        onPrimary: 0,
        inWriteTransactions: 360,
        replicaShare: 1,
        reasons: [],
      },
      ...(this.archive && { archive: this.archive }),
      alarms: this.alarms,
      ready: true,
      supervisorPid: 4000,
      dataDirectory: '/var/lib/example',
    };
  }

  state(): ClusterState {
    return {
      schema: 1,
      name: 'main',
      systemId: null,
      proposal: null,
      rule: null,
      members: {},
      intent: null,
      paused: null,
      durability: { mode: 'quorum', acks: 1, whenAlone: 'continue', acksFrom: 'any-zone', maxLossBytes: 0 },
      history: this.history,
    };
  }

  eventsAfter(afterId: number, limit: number): readonly ClusterEvent[] {
    return afterId === 0
      ? this.#events.slice(-limit)
      : this.#events.filter(event => event.id > afterId).slice(0, limit);
  }

  subscribe(listener: (event: ClusterEvent) => void): () => void {
    this.#listeners.add(listener);
    return () => this.#listeners.delete(listener);
  }

  /** Handles operations. Scenarios may replace it. */
  onOperation: (request: OperationRequest) => Promise<OperationResult> = refuse;

  perform(request: OperationRequest): Promise<OperationResult> {
    return this.onOperation(request);
  }

  readonly tour: TourController = fakeTour();

  watchStatements(): () => void {
    return () => undefined;
  }

  url(): string {
    return 'postgresql://app:secret@127.0.0.1:5432/postgres';
  }

  async sendTestNotification(): Promise<void> {}

  async verifiedUrl(): Promise<string> {
    return this.url();
  }

  readonly statusSamples: ClusterFacade['statusSamples'] = () => [];

  readonly resourceUsage: ClusterFacade['resourceUsage'] = async () => ({
    members: new Map(),
    disk: { sizeBytes: 500e9, freeBytes: 312e9 },
    certificates: [],
    etcd: [],
  });

  /** Adds a completed change of primary, which began `agoMs` ago, to the history. */
  recordTerm(term: number, primary: MemberId, trigger: TermRecord['trigger'], reason: string, agoMs: number): void {
    const raisedAtMs = this.#now() - agoMs;
    const times = {
      raisedAtMs,
      electedAtMs: raisedAtMs + 38,
      promotedAtMs: raisedAtMs + 171,
      establishedAtMs: raisedAtMs + 204,
    };
    this.history.push({
      term,
      primary,
      timeline: term,
      trigger,
      reason,
      detectMs: trigger === 'bootstrap' ? null : 0,
      ...times,
      lostBytes: 0,
    });
  }

  #describeLastChange(): Pick<StatusDocument, 'primarySince'> {
    const [last, previous] = this.history.toReversed();
    if (this.primary === null || !last || !previous) return {};
    const [atMs, from, to] = [last.raisedAtMs, previous.primary, this.primary];
    return {
      primarySince: { kind: 'failover', atMs, from, to, cause: last.reason, isLossless: true, restartedAtMs: null },
    };
  }

  #memberStatus(id: MemberId, member: FakeMember, index: number): MemberStatus {
    const alive = member.state === 'running';
    const at = (behind: number): string | null => (alive ? formatLsn(this.lsn - BigInt(behind)) : null);
    return {
      id,
      role: member.role,
      state: member.state,
      host: '127.0.0.1',
      port: 5433 + index,
      postmasterPid: alive ? 4200 + index : null,
      timeline: member.timeline,
      receiveLsn: at(Math.round(member.lagBytes * 0.2)),
      replayLsn: at(member.lagBytes),
      lagBytes: alive ? member.lagBytes : null,
      lagMs: alive ? member.lagMs : null,
      inCohort: member.inCohort,
      applyDelayMs: member.applyDelayMs,
      cascade: member.cascade,
      detail: member.detail,
      agentPid: 4300 + index,
    };
  }

  #summary(verdict: StatusDocument['verdict'], acks: number): string {
    const protection =
      acks > 0
        ? 'every commit is on 2 servers before it is acknowledged'
        : 'WRITES ARE NOT PROTECTED: there is no synchronous standby, so losing the primary loses commits';
    if (verdict === 'no-primary') return 'No primary: a failover is in progress. Writes wait, reads go on.';
    const replicas = [...this.members.values()].filter(
      member => member.role === 'replica' && member.state === 'running',
    ).length;
    const problems = [...this.members]
      .filter(([, m]) => m.state !== 'running')
      .map(([id, m]) => `${id} is ${m.detail ?? m.state}`);
    const makePrimary = `${this.primary} is the primary, with ${replicas} replica${replicas === 1 ? '' : 's'}`;
    return `${[makePrimary, ...problems, protection].join('; ')}.`;
  }
}

export function healthyReplica(): FakeMember {
  return {
    role: 'replica',
    state: 'running',
    timeline: 2,
    lagBytes: 0,
    lagMs: 0,
    inCohort: true,
    detail: null,
    weight: 1,
  };
}

function fakeTour(): TourController {
  let state: TourStatus['state'] = 'off';
  const status = (): TourStatus => ({
    state,
    workload: null,
    chapters: [
      {
        id: 'reads-and-writes',
        title: 'Reads and writes',
        idea: 'Every write goes to the primary, and the replicas share the reads.',
        doing: 'Nothing is measured, because this cluster is simulated.',
        state: state === 'on' ? 'done' : 'ready',
        findings: [],
        conclusion: null,
        failure: null,
        question: 'Which server runs an INSERT?',
        choices: ['The primary', 'A replica'],
        right: 0,
        answer: 'Only the primary accepts writes.',
      },
    ],
  });
  const enter = (next: TourStatus['state']) => async (): Promise<TourStatus> => {
    state = next;
    return status();
  };
  return { status, start: enter('on'), play: async () => (await enter('on')()).chapters[0]!, stop: enter('off') };
}
