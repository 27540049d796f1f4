// Compares the dry run of each operation with the operation itself. Both go through the HTTP API to the real operation
// runner, and a request that reaches the cluster state is then given to the agents' decision function.

import { join } from 'node:path';
import type { ClusterState, MemberReport, MemberSpec, ServerReport } from '@understudy/core/cluster';
import { DEFAULT_SETTINGS } from '@understudy/core/cluster';
import { decideNextActions, formatSynchronousStandbyNames } from '@understudy/core/failover';
import { parseSettings } from '@understudy/core/schemas';
import { expect, test } from 'vitest';
import { byTier } from '../../../../test/support/tier.ts';
import {
  buildState,
  buildView,
  DEFAULT_RULE,
  healthyReports,
  memberSpec,
  NOW_MS,
  primary,
  replica,
  report,
  streaming,
} from '../../../core/test/failover/view-builder.ts';
import { SeededRandom } from '../../../core/test/sim/random.ts';
import { EmbeddedStore } from '../../../store/src/embedded.ts';
import { testDirectory } from '../../../store/test/fixture.ts';
import { createApi } from '../../src/api/create.ts';
import type { ErrorResponse, OperationPlanResponse } from '../../src/api/types.ts';
import { OperationRunner } from '../../src/operations/operation-runner.ts';
import { ClusterView } from '../../src/status/cluster-view.ts';
import { EventLog } from '../../src/status/event-log.ts';
import { buildStatusDocument } from '../../src/status/status.ts';
import { status } from '../support/status.ts';

interface Cluster {
  readonly state: ClusterState;
  readonly reports: readonly MemberReport[];
  readonly where?: 'here' | 'elsewhere';
}

/** The query of an operation's dry run, and the route and body of the operation itself. */
type Request = readonly [query: string, route: string, body?: object];

const HEADERS = { host: 'localhost', authorization: 'Bearer t', 'content-type': 'application/json' };
const FAR_AHEAD = 20n << 20n;

/** Nothing listens on port 1, so every query of a server fails at once. */
const spec = (id: string, change: Partial<MemberSpec> = {}): MemberSpec =>
  memberSpec(id, { host: '127.0.0.1', port: 1, ...change });

async function serve({ state, reports, where = 'here' }: Cluster) {
  const directory = testDirectory();
  const store = await EmbeddedStore.create(join(directory, 'state.json'), state);
  const parsed = parseSettings({ memberPort: 40_000 });
  if (!parsed.ok) throw new Error('The settings are invalid.');
  const view = new ClusterView(store, parsed.settings);
  let sequence = 0;
  const refreshed = (): ClusterView => {
    for (const each of reports) view.recordReport({ ...each, sequence: ++sequence });
    return view;
  };
  const runner = new OperationRunner({
    store,
    events: new EventLog(join(directory, 'events.jsonl')),
    secrets: () => ({ superuser: 's', superuserRole: 'postgres', replication: 'r', router: 'x', token: 't' }),
    installation: { account: null, provider: null as never },
    major: 18,
    directory,
    machineTls: null,
    infrastructureProbes: { certificates: () => [], etcd: async () => [] },
    settings: parsed.settings,
    routerAddress: () => ({ host: '127.0.0.1', port: 1 }),
    localMember: null,
    setDataAside: async () => undefined,
    memberPlacement: where === 'here' ? { where, claimPort: async used => Math.max(...used) + 1 } : { where },
    status: () =>
      buildStatusDocument(
        refreshed().collectStatusInputs({
          agentPids: new Map(),
          router: status().router,
          archive: null,
          storeContact: null,
          endpoints: { router: '', http: '' },
          dataDirectory: directory,
        }),
      ),
    reports: () => refreshed().recentReports(),
    processSettings: () => ({}),
    configuredSettings: () => DEFAULT_SETTINGS,
    software: () => [],
    stop: () => undefined,
    sendTestNotification: async () => undefined,
    listRouters: async () => [],
    watchStatements: () => () => undefined,
    wakeAgents: () => undefined,
  });
  const app = createApi(runner, { host: '127.0.0.1', dashboardDirectory: null, version: '0' });
  return { app, runner, store };
}

/** Returns the outcomes of the dry run and of the operation: `allowed`, or the error's code and message. */
async function compare(cluster: Cluster, [query, route, body]: Request) {
  const { app, runner, store } = await serve(cluster);
  const format = (error: ErrorResponse['error'] | null | undefined): string =>
    error && error.code !== 'timed-out' ? `${error.code}: ${error.message}` : 'allowed';
  const planResponse = await app.request(`/plan?${query}`, { headers: HEADERS });
  const plan = (await planResponse.json()) as OperationPlanResponse & Partial<ErrorResponse>;
  expect(store.current.revision).toBe(1);

  // No agent runs, so an operation that has been accepted times out.
  const stored: ClusterState[] = [];
  const compareAndSwap = store.compareAndSwap.bind(store);
  store.compareAndSwap = (revision, next) => {
    stored.push(next);
    return compareAndSwap(revision, next);
  };
  const [method, path] = route.split(' ') as [string, string];
  const init = { method, headers: HEADERS, body: JSON.stringify({ ...body, timeoutMs: 1 }) };
  const { error } = (await (await app.request(path, init)).json()) as Partial<ErrorResponse>;
  runner.close();
  if (format(error) !== 'allowed') expect(stored).toEqual([]);
  const requested = cluster.state.intent === null ? stored.find(({ intent }) => intent !== null) : undefined;
  const real = (requested && findAgentRefusal(requested, cluster.reports)) ?? format(error);
  return { dryRun: format(plan.refusal ?? plan.error), real, plan, intent: requested?.intent };
}

/** Returns the reason with which some agent would drop the pending request, or null. */
function findAgentRefusal(state: ClusterState, reports: readonly MemberReport[]): string | null {
  const decisions = reports.flatMap(({ id }) => decideNextActions(buildView({ self: id, reports, state }), NOW_MS));
  const refusal = decisions.find(
    ({ action }) =>
      action.kind === 'change-store' && action.nextState.intent === null && action.nextState.rule === state.rule,
  );
  return refusal ? `an agent: ${refusal.reason}` : null;
}

const switchoverTo = (to: string): Request => [`kind=switchover&member=${to}`, 'POST /switchover', { to }];
const threeMembers = (n2: Partial<MemberSpec> = {}): ClusterState =>
  buildState({ members: { n1: spec('n1'), n2: spec('n2', n2), n3: spec('n3') } });

test('a switchover to a nofailover member is refused', async () => {
  const cluster = { state: threeMembers({ nofailover: true }), reports: healthyReports() };
  const refusal = 'intent-refused: Switchover refused: n2 is marked nofailover.';
  expect(await compare(cluster, switchoverTo('n2'))).toMatchObject({ dryRun: refusal, real: refusal });
});

test('a switchover to a member that is 20 MB behind is refused', async () => {
  const cluster = { state: threeMembers(), reports: healthyReports({ n1: primary({ flushLsn: 1000n + FAR_AHEAD }) }) };
  const refusal = 'intent-refused: Switchover refused: the replication lag of n2 is 20 MB.';
  expect(await compare(cluster, switchoverTo('n2'))).toMatchObject({ dryRun: refusal, real: refusal });
});

test('a failover to a nofailover member is refused, instead of promoting another member', async () => {
  const cluster = { state: threeMembers({ nofailover: true }), reports: healthyReports() };
  const refusal = 'intent-refused: Failover refused: n2 is marked nofailover.';
  const request: Request = ['kind=failover&member=n2', 'POST /failover', { to: 'n2' }];
  expect(await compare(cluster, request)).toMatchObject({ dryRun: refusal, real: refusal });
});

test('a move is refused before its switchover if the old member could not be removed afterwards', async () => {
  const state = buildState({ members: { n1: spec('n1'), n2: spec('n2') }, rule: { ...DEFAULT_RULE, cohort: ['n2'] } });
  const cluster = { state, reports: healthyReports().slice(0, 2), where: 'elsewhere' } as const;
  const { dryRun, real } = await compare(cluster, [
    'kind=move&member=n1&to=n2',
    'POST /move',
    { from: 'n1', to: 'n2' },
  ]);
  expect([dryRun, real]).toEqual([expect.stringMatching(/^move-refused: Without n1/), dryRun]);
});

test('a demotion checks its source, and the dry run therefore needs the token', async () => {
  const cluster = { state: threeMembers(), reports: healthyReports() };
  const standbyOf = 'host=127.0.0.1 port=2';
  const query = `kind=demote&standbyOf=${encodeURIComponent(standbyOf)}`;
  const { dryRun, real } = await compare(cluster, [query, 'POST /demote', { standbyOf }]);
  expect([dryRun, real]).toEqual([expect.stringMatching(/^source-unusable/), dryRun]);
  const { app, runner } = await serve(cluster);
  expect((await app.request(`/plan?${query}`, { headers: { host: 'localhost' } })).status).toBe(401);
  runner.close();
});

function generateCluster(random: SeededRandom): Cluster {
  const rarely = (): boolean => random.chance(0.08);
  const ids = ['n1', 'n2', 'n3', 'n4'].slice(0, random.int(1, 4));
  const specs = ids.map(id =>
    id === 'n1'
      ? spec(id)
      : spec(id, {
          priority: random.pick([100, 100, 200]),
          ...(rarely() ? random.pick([{ nofailover: true }, { nosync: true }, { lifecycle: 'leaving' as const }]) : {}),
          ...(rarely() ? { applyDelayMs: 60_000, nofailover: true, nosync: true } : {}),
        }),
  );
  const mode = random.chance(0.2) ? 'async' : 'quorum';
  const cohort = specs.slice(1).flatMap(({ id, nosync }) => (mode === 'async' || nosync || rarely() ? [] : [id]));
  const rule = { ...DEFAULT_RULE, cohort, acks: Math.min(cohort.length, random.pick([1, 1, 2])) };
  const stopped: ServerReport = { kind: 'absent' };
  const servers = new Map(
    ids.slice(1).map(id => [id, rarely() ? random.pick([replica(), stopped]) : streaming(id)] as const),
  );
  const flushLsn = 1000n + FAR_AHEAD;
  const senders = [...servers].flatMap(([, server]) =>
    server.kind === 'replica' && server.followsAs !== null
      ? [{ ...primary().senders[0]!, applicationName: server.followsAs, flushLsn: rarely() ? 1000n : flushLsn }]
      : [],
  );
  const synchronousNames = formatSynchronousStandbyNames(rule, rule.term);
  const reports = [
    report('n1', primary({ flushLsn, senders, synchronousNames }), { openTerm: 7 }),
    ...[...servers].map(([id, server]) => report(id, server, rarely() ? { diskFullForMs: 1 } : {})),
  ]
    .filter(() => !rarely())
    .map(each => ({ ...each, startedAtMs: 5, pendingRestart: random.chance(0.3) ? ['shared_buffers'] : [] }));
  const state = buildState({
    members: Object.fromEntries(specs.map(each => [each.id, each])),
    rule,
    durability: { ...buildState().durability, mode, acks: Math.max(1, rule.acks) },
    paused: rarely() ? { atMs: 1 } : null,
    intent: rarely() ? { kind: 'switchover', id: 'earlier', to: null, fromTerm: 7, atMs: 0 } : null,
  });
  return { state, reports, where: random.pick(['here', 'elsewhere'] as const) };
}

const REQUESTS: Record<string, (id: string, other: string) => Request> = {
  switchover: () => ['kind=switchover', 'POST /switchover'],
  'switchover --to': switchoverTo,
  failover: () => ['kind=failover', 'POST /failover'],
  'failover --to': to => [`kind=failover&member=${to}`, 'POST /failover', { to }],
  'failover --accept-data-loss': () => [
    'kind=failover&acceptDataLoss=true',
    'POST /failover',
    { acceptDataLoss: true },
  ],
  restart: () => ['kind=restart', 'POST /restart'],
  'restart --all': () => ['kind=restart&all=true', 'POST /restart', { all: true }],
  'restart MEMBER': member => [`kind=restart&member=${member}`, 'POST /restart', { member }],
  'replica add': follows => [`kind=add-replica&follows=${follows}`, 'POST /replicas', { follows }],
  'replica remove': id => [`kind=remove-replica&member=${id}`, `DELETE /replicas/${id}`],
  move: (from, to) => [`kind=move&member=${from}&to=${to}`, 'POST /move', { from, to }],
};

test.each(Object.entries(REQUESTS))('%s: the dry run agrees with it in generated clusters', async (_, build) => {
  const cases = Array.from({ length: byTier({ quick: 30, full: 100 }) }, async (__, seed) => {
    const random = new SeededRandom(seed, 0);
    const cluster = generateCluster(random);
    const pickMember = (): string => random.pick([...Object.keys(cluster.state.members), 'n2', 'n4']);
    const { dryRun, real, plan, intent } = await compare(cluster, build(pickMember(), pickMember()));
    expect(dryRun, `seed ${seed}`).toBe(real);
    if (intent?.kind === 'switchover') expect(plan.steps.join(), `seed ${seed}`).toMatch(`${intent.to} `);
    return real === 'allowed';
  });
  expect(new Set(await Promise.all(cases))).toEqual(new Set([true, false]));
});
