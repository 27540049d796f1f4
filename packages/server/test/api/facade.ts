// A fake `ClusterFacade` for the tests of the HTTP API and the CLI.

import {
  type ClusterEvent,
  type ClusterState,
  type EventKind,
  type TermRecord,
  UnderstudyError,
} from '@understudy/core/cluster';
import { checkOperation } from '@understudy/core/failover';
import type { StatementSample } from '@understudy/core/routing';
import { buildState, healthyReports } from '../../../core/test/failover/view-builder.ts';
import type { ClusterResourceUsage, OperationPlanWithWarnings } from '../../src/api/facade.ts';
import type {
  ClusterFacade,
  OperationRequest,
  StatusDocument,
  TourController,
  TourStatus,
} from '../../src/api/index.ts';
import { toStatusSample } from '../../src/api/status-samples.ts';
import type { StatusSample } from '../../src/api/types.ts';
import { status } from '../support/status.ts';

const TOUR: TourStatus = {
  state: 'off',
  workload: null,
  chapters: [
    {
      id: 'lag',
      title: 'Lag',
      idea: 'An idea.',
      doing: 'Nothing.',
      state: 'ready',
      findings: [],
      conclusion: null,
      failure: null,
      question: 'Why?',
      choices: ['So.', 'Otherwise.'],
      right: 0,
      answer: 'So.',
    },
  ],
};

/** A cluster made of plain data. Tests set its fields and inspect the requests that it has recorded. */
export class FakeClusterFacade implements ClusterFacade {
  readonly token = 'right-token';
  newMemberLocation: 'here' | 'elsewhere' = 'here';
  readonly requests: { readonly request: OperationRequest; readonly timeoutMs: number }[] = [];
  readonly events: ClusterEvent[] = [];
  readonly listeners = new Set<(event: ClusterEvent) => void>();
  document: StatusDocument = status();
  refusal: UnderstudyError | null = null;

  status(): StatusDocument {
    return this.document;
  }

  statusSamples(): readonly StatusSample[] {
    return [toStatusSample(this.document, 1000)];
  }

  readonly history: TermRecord[] = [
    {
      term: 1,
      primary: 'n1',
      timeline: 1,
      trigger: 'bootstrap',
      reason: 'a new cluster',
      detectMs: null,
      ...times(1000, 1001, 1002, 1003),
    },
    {
      term: 2,
      primary: 'n2',
      timeline: 2,
      trigger: 'primary-exited',
      reason: 'n1 was killed',
      detectMs: 12,
      ...times(2000, 2050, 2150, 2180),
    },
  ];

  specs: ClusterState['members'] = buildState().members;

  state(): ClusterState {
    return buildState({
      members: this.specs,
      paused: this.document.paused ? { atMs: 1 } : null,
      history: this.history,
    });
  }

  eventsAfter(afterId: number, limit: number): readonly ClusterEvent[] {
    return this.events.filter(event => event.id > afterId).slice(-limit);
  }

  subscribe(listener: (event: ClusterEvent) => void): () => void {
    this.listeners.add(listener);
    return () => this.listeners.delete(listener);
  }

  warnings: readonly string[] = [];

  async plan(request: OperationRequest): Promise<OperationPlanWithWarnings> {
    const reports = new Map(healthyReports().map(report => [report.id, { ...report, startedAtMs: 1 }]));
    const local = { newMemberLocation: this.newMemberLocation, isRestartRunning: false };
    return { ...checkOperation({ state: this.state(), reports, ...local }, request), warnings: this.warnings };
  }

  async perform(
    request: OperationRequest,
    timeoutMs: number,
  ): Promise<{ message: string; member: string | null; term: number | null }> {
    this.requests.push({ request, timeoutMs });
    if (this.refusal) throw this.refusal;
    return { message: 'Done.', member: null, term: 2 };
  }

  url(role: 'router' | 'primary' | 'replica'): string {
    return `postgres://postgres:secret@127.0.0.1:5432/postgres?role=${role}`;
  }

  async sendTestNotification(): Promise<void> {}

  async verifiedUrl(role: 'router' | 'primary' | 'replica' | 'agent'): Promise<string> {
    return `postgres://postgres:secret@127.0.0.1:5432/postgres?role=${role}`;
  }

  currentLoad: ClusterResourceUsage = { members: new Map(), disk: null, certificates: [], etcd: [] };

  async resourceUsage(): Promise<ClusterResourceUsage> {
    return this.currentLoad;
  }

  readonly activity: ClusterFacade['activity'] = {
    reconnect: async () => ({ message: 'Closed 0 pooled backends.' }),
    list: async () => ({ total: 0, groups: [], sessions: [], missingMembers: [], missingProxies: [] }),
    stop: async filter => ({ ...(await this.activity.list(filter)), message: 'Nothing matched.', stopped: 0 }),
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
    change: async () => ({ message: 'Changed.', member: null, term: 1 }),
  };

  readonly testing: ClusterFacade['testing'] = {
    perform: async ({ kind }) => ({ message: kind, member: null, term: null }),
    killPrimary: async () => ({ message: 'killed', member: null, term: null }),
  };

  readonly access: ClusterFacade['access'] = {
    read: () => null,
    replace: async () => ({ message: 'Changed.', member: null, term: 1 }),
  };

  readonly tour: TourController = {
    status: () => TOUR,
    start: async () => ({ ...TOUR, state: 'on' }),
    play: async id => {
      if (id !== 'lag') throw new UnderstudyError('no-such-chapter', { id, chapters: 'lag' });
      return { ...TOUR.chapters[0]!, state: 'done', findings: [{ label: 'n2 is behind', value: '2.0 MB' }] };
    },
    stop: async () => TOUR,
  };

  /** The subscribers to statement samples. */
  readonly statementWatchers = new Set<(sample: StatementSample) => void>();

  watchStatements(listener: (sample: StatementSample) => void): () => void {
    this.statementWatchers.add(listener);
    return () => this.statementWatchers.delete(listener);
  }

  emit(kind: EventKind, message: string = kind): ClusterEvent {
    const event = {
      id: (this.events.at(-1)?.id ?? 0) + 1,
      atMs: 1_700_000_000_000,
      kind,
      member: 'n1',
      term: 1,
      message,
      inputs: {},
    };
    this.events.push(event);
    for (const listener of this.listeners) listener(event);
    return event;
  }
}

function times(raisedAtMs: number, electedAtMs: number, promotedAtMs: number, establishedAtMs: number) {
  return { raisedAtMs, electedAtMs, promotedAtMs, establishedAtMs, lostBytes: 0 };
}
