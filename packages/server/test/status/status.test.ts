import type {
  ClusterState,
  MemberReport,
  PrimaryServerReport,
  ReplicaServerReport,
  ServerReport,
} from '@understudy/core/cluster';
import { LagTracker } from '@understudy/core/routing';
import { describe, expect, test } from 'vitest';
import { threeMembers } from '../../../store/test/fixture.ts';
import { checkHealth } from '../../src/api/health.ts';
import { buildStatusDocument } from '../../src/status/status.ts';
import type { StoreContact } from '../../src/status/status-inputs.ts';
import { STARTING_ROUTER_STATUS } from '../../src/supervisor/processes/proxy-process.ts';
import { RouterRegistry } from '../../src/supervisor/router-registry.ts';

import { inputsOf, primary, RULE, replica, type Scenario } from './scenario.ts';

const statusOf = (scenario?: Scenario) => buildStatusDocument(inputsOf(scenario));
const memberOf = (scenario: Scenario, id: string) => statusOf(scenario).members.find(m => m.id === id);

describe('a healthy cluster', () => {
  test('has a one-sentence summary', () => {
    const status = statusOf();
    expect(status).toMatchObject({
      schema: 1,
      cluster: 'main',
      verdict: 'healthy',
      summary: 'n1 is the primary, with 2 replicas; every commit is on 2 servers before it is acknowledged.',
      term: 1,
      primary: 'n1',
      paused: false,
      durability: { mode: 'quorum', acks: 1, cohort: ['n2', 'n3'], protected: true },
      alarms: [],
    });
  });

  test('is degraded while the router is down, with the reason in the summary', () => {
    expect(statusOf({ router: STARTING_ROUTER_STATUS })).toMatchObject({
      verdict: 'degraded',
      summary: expect.stringMatching(/^The router is not listening yet/),
    });
  });

  test('is degraded while a router cannot read a catalog', () => {
    const { router } = statusOf({});
    const traffic = { unreadableCatalogs: 1, readRoutes: { total: {}, recent: {} } } as NonNullable<
      typeof router.traffic
    >;
    expect(statusOf({ router: { ...router, traffic } })).toMatchObject({
      verdict: 'degraded',
      summary: expect.stringContaining('cannot read the system catalogs'),
    });
    expect(statusOf({ router: { ...router, traffic }, servers: { n1: { kind: 'starting' } } }).alarms).toEqual([]);
  });

  test('is degraded while clients time out in the queue for a connection', () => {
    const { router } = statusOf({});
    const traffic = { exhaustedServers: ['n1'], readRoutes: { total: {}, recent: {} } } as unknown as NonNullable<
      typeof router.traffic
    >;
    expect(statusOf({ router: { ...router, traffic } })).toMatchObject({
      verdict: 'degraded',
      alarms: [{ code: 'connections-exhausted', member: 'n1' }],
    });
  });

  test('is degraded while reads hang on a replica', () => {
    const { router } = statusOf({});
    const traffic = { stallingReplicas: ['n2'], readRoutes: { total: {}, recent: {} } } as unknown as NonNullable<
      typeof router.traffic
    >;
    expect(statusOf({ router: { ...router, traffic } })).toMatchObject({
      verdict: 'degraded',
      summary: expect.stringContaining('Reads hang on n2'),
    });
  });

  test('is degraded while one of several routers does not respond, and names it', () => {
    const routers = new RouterRegistry();
    const report = (from: string, outages?: readonly string[]): void => {
      const status = { clients: 1, reads: {}, writes: 0, held: 0, pid: 5, outages };
      routers.onTopicMessage({ topic: 'routers', from, content: { host: from, port: 5432, drained: null, status } });
    };
    report('a');
    report('b', ['The router does not respond.']);
    expect(statusOf({ router: routers.status })).toMatchObject({
      verdict: 'degraded',
      summary: expect.stringMatching(/^On b: The router does not respond\./),
    });
    report('b');
    expect(statusOf({ router: routers.status }).verdict).toBe('healthy');
  });

  test('names the one of several proxies that is full', () => {
    const routers = new RouterRegistry();
    const largest = { role: 'app', application: 'job', clients: 8 };
    for (const [from, full] of Object.entries({ p1: undefined, p2: { maxClients: 9, largest } }))
      routers.onTopicMessage({
        topic: 'routers',
        from,
        content: { host: from, port: 1, status: { ...idleRouter, full } },
      });
    const parts = { routers: routers.statuses, lacksProxy: false, missingProxies: [], failedEtcdNodes: [] };
    expect(statusOf({ parts }).alarms).toMatchObject([
      { code: 'router-full', member: 'p2', message: expect.stringMatching(/^The proxy p2 .*--application job`/) },
    ]);
  });

  test('names the router of the answering machine, which cannot be a lost one', () => {
    const routers = new RouterRegistry();
    for (const host of ['b', 'a'])
      routers.onTopicMessage({ topic: 'routers', from: host, content: { host, port: 5432 } });
    expect(['b', 'without-router'].map(ownHost => routers.chooseAddress(ownHost)?.host)).toEqual(['b', 'a']);
  });

  test('routers reach each other by their own addresses if they advertise the same one', () => {
    const routers = new RouterRegistry();
    for (const [from, host] of Object.entries({ a: 'balancer', b: 'balancer', c: 'public-c' }))
      routers.onTopicMessage({ topic: 'routers', from, content: { host, ownHost: `own-${from}`, port: 5432 } });
    expect(routers.listPeers('a').map(({ host }) => host)).toEqual(['own-b', 'public-c']);
  });

  test('G14: an unreachable member has no lag, although its last report was up to date', () => {
    for (const member of statusOf({ ages: { n1: 60_000, n3: 60_000 } }).members.filter(({ id }) => id !== 'n2'))
      expect(member).toMatchObject({ state: 'unreachable', lagBytes: null, lagMs: null });
  });

  const idleRouter = { clients: 1, reads: {}, writes: 0, held: 0, pid: 5 };
  test.each<unknown>([
    {},
    'text',
    { host: 'a', port: 5432, status: { ...idleRouter, traffic: {} } },
    { host: 'a', port: 5432, status: { ...idleRouter, outages: 1 } },
    { host: 'a/?options=', port: 5432, status: idleRouter },
    { host: 'a', port: 70_000, status: idleRouter },
  ])('names a router whose report is %j, and still counts the others', content => {
    const routers = new RouterRegistry();
    routers.onTopicMessage({ topic: 'routers', from: 'p1', content });
    routers.onTopicMessage({ topic: 'routers', from: 'p2', content: { host: 'a', port: 5432, status: idleRouter } });
    expect(statusOf({ router: routers.status })).toMatchObject({
      summary: expect.stringContaining("On p1: The router's report is not valid."),
      router: { clients: 1 },
    });
    expect(routers.chooseAddress('b')).toEqual({ host: 'a', port: 5432 });
  });

  test('shows its members', () => {
    expect(statusOf().members[0]).toEqual({
      id: 'n1',
      role: 'primary',
      state: 'running',
      host: '127.0.0.1',
      port: 5433,
      postmasterPid: 9,
      timeline: 1,
      receiveLsn: '0/3000060',
      replayLsn: '0/3000060',
      lagBytes: 0,
      lagMs: 0,
      inCohort: false,
      detail: null,
      agentPid: 77,
    });
    expect(statusOf().members[1]).toMatchObject({
      id: 'n2',
      role: 'replica',
      state: 'running',
      inCohort: true,
      agentPid: null,
    });
  });

  test('stays healthy when paused, and reports the pause', () => {
    const status = statusOf({ state: { paused: { atMs: 1 } } });
    expect([status.verdict, status.paused]).toEqual(['healthy', true]);
    expect(status.summary).toMatch(/Paused: automatic failover and repairs are off\.$/);
  });

  test('stays healthy while a switchover drains', () => {
    const intent = { kind: 'switchover', id: 'w', to: 'n2', fromTerm: 1, atMs: 0 } as const;
    expect(statusOf({ state: { intent } })).toMatchObject({ verdict: 'healthy', primary: 'n1' });
  });

  test('can be asynchronous or have a single member', () => {
    const durability = { ...threeMembers().durability, mode: 'async' } as const;
    const rule = { ...RULE, cohort: [], acks: 0 };
    expect(statusOf({ state: { durability, rule } })).toMatchObject({
      verdict: 'healthy',
      durability: { protected: false },
    });
    const { n1 } = threeMembers().members;
    expect(statusOf({ state: { members: { n1: n1! }, rule } }).verdict).toBe('healthy');
  });
});

describe('a degraded cluster', () => {
  test('shows a former primary as unreachable if its last report is from before the failover', () => {
    const { members } = statusOf({ servers: { n3: primary() }, reports: { n3: { promisedTerm: 0 } } });
    expect(members[2]).toMatchObject({ id: 'n3', state: 'unreachable', detail: 'not responding' });
  });

  test.each([{}, { promisedTerm: 0, isPaused: true } as const])('names a former primary that still runs: %j', n3 => {
    const { verdict, summary } = statusOf({ servers: { n3: primary() }, reports: { n3 } });
    expect(verdict).toBe('degraded');
    expect(summary).toMatch(/^n3 is no longer the primary, and has not rejoined yet\. n1 is the primary/);
  });

  const cases: readonly [string, Scenario, string][] = [
    [
      'a replica copies',
      {
        servers: { n2: { kind: 'absent' } },
        reports: { n2: { operation: { kind: 'cloning', bytesDone: 1_048_576, bytesTotal: 2_097_152 } } },
      },
      'n2 is cloning, 1.0 MB of 2.0 MB',
    ],
    [
      'a replica that no commit waits for gets nothing',
      {
        state: { durability: { ...threeMembers().durability, mode: 'async' }, rule: { ...RULE, cohort: [], acks: 0 } },
        servers: { n3: replica('n3', { receiver: null }) },
      },
      'n3 is not streaming',
    ],
    [
      'a replica hangs',
      { servers: { n2: { kind: 'unresponsive', was: 'replica', forMs: 1500, elapsedMs: 30_000 } } },
      'n2 is not answering for 30 s',
    ],
    ['a replica has stopped reporting', { ages: { n3: 5000 } }, 'n3 is not responding'],
    ['a replica has lost its agent just now', { agentsEnded: ['n3'] }, 'n3 is without its agent, which is restarting'],
    [
      'a replica has stopped',
      { servers: { n2: { kind: 'stopped', cleanShutdown: true, timeline: 1, checkpointLsn: 0n, crashed: false } } },
      'n2 is stopped',
    ],
    [
      'a replica does not count',
      { state: { rule: { ...RULE, cohort: ['n2'] } } },
      'n3 is not a synchronous standby yet',
    ],
    [
      'the disk of a replica is full',
      { servers: { n2: { kind: 'failing', forMs: 1, was: 'replica', fault: 'disk-full' } } },
      'n2 is out of disk space',
    ],
  ];

  test.each(cases)('%s', (_what, scenario, words) => {
    const status = statusOf(scenario);
    expect([status.verdict, status.primary]).toEqual(['degraded', 'n1']);
    expect(status.summary).toContain(words);
  });

  test.each<[string, Scenario]>([
    ['synchronous_commit on n1', { reports: { n1: { unsafeSettings: ['synchronous_commit'] } } }],
    ['fsync on n3', { reports: { n3: { unsafeSettings: ['fsync'] } } }],
    ['replicas may lack commits', { state: { rule: { ...RULE, protectionGap: { settings: 'fsync on n1' } } } }],
    ['no current report', { ages: { n1: 60_000 } }],
  ])('claims no protection that the servers do not report: %s', (words, scenario) => {
    const { verdict, durability, summary } = statusOf(scenario);
    expect([verdict, durability.protected]).toEqual(['degraded', false]);
    expect(summary).toContain(words);
    expect(summary).not.toContain('every commit');
  });

  test('names a synchronous standby that stops streaming during a pause', () => {
    const status = statusOf({ state: { paused: { atMs: 0 } }, servers: { n3: replica('n3', { receiver: null }) } });
    expect([status.verdict, status.summary]).toEqual(['degraded', expect.stringContaining('n3 is not streaming')]);
  });

  test('does not say that a silent standby leader streams', () => {
    const followsAt = { host: 'source', port: 5432 };
    const standby = { source: { hosts: [followsAt] } } as unknown as ClusterState['standby'];
    const scenario = { state: { standby }, servers: { n1: replica('n1', { followsAt }) } };
    expect(statusOf(scenario).summary).toContain('streams from source');
    expect(statusOf({ ...scenario, ages: { n1: 60_000 } }).summary).toContain('has no current report');
  });

  test('warns prominently when writes are not protected', () => {
    const status = statusOf({ state: { rule: { ...RULE, cohort: [], acks: 0 } } });
    expect([status.verdict, status.durability.protected]).toEqual(['degraded', false]);
    expect(status.summary).toContain('WRITES ARE NOT PROTECTED');
  });
});

describe('no primary', () => {
  const proposal = { term: 2, by: 'n2', trigger: 'primary-lost', atMs: 0, noticedMs: 0 } as const;

  test.each<[string, Scenario, string]>([
    [
      'before the cluster is created',
      { state: { rule: null } },
      'No primary: the cluster is being created. Writes are not possible.',
    ],
    ['in an election', { state: { proposal } }, 'No primary: a failover is in progress. Writes are not possible.'],
    [
      'when it has stopped',
      { servers: { n1: { kind: 'starting' } } },
      'No primary: PostgreSQL on n1 is starting. Writes are not possible.',
    ],
  ])('%s', (_what, scenario, summary) => {
    expect(statusOf(scenario)).toMatchObject({ verdict: 'no-primary', primary: null, summary });
  });

  test.each<[string, ReplicaServerReport['receiver'], string | null]>([
    ['no replica streams', null, null],
    ['its stream is silent too', { applicationName: 'n2_t1', streaming: true, lastMessageAgeMs: 9000 }, null],
    ['a replica hears it', replica('n2').receiver, 'n1'],
  ])('G14: a silent primary counts only while it is heard: %s', (_what, receiver, primary) => {
    const status = statusOf({ ages: { n1: 9000, n3: 9000 }, servers: { n2: replica('n2', { receiver }) } });
    expect(status).toMatchObject({ primary, verdict: primary ? 'degraded' : 'no-primary' });
  });

  test.each<[ServerReport, readonly string[], string]>([
    [{ kind: 'absent' }, [], 'cluster upgrade --rollback'],
    [{ kind: 'absent' }, ['needs-accept-data-loss'], 'cluster upgrade --rollback'],
    [replica('n2', { receiver: null }), ['needs-accept-data-loss'], 'failover --accept-data-loss'],
  ])('G18: after an upgrade, the status names the one command that helps (%#)', (n2, alarms, command) => {
    const versions = { from: 17, to: 18, fromTerm: 1, oldSystemId: '41' };
    const upgrade = { ...versions, step: 'upgraded', sequence: 4, done: [], fallbacks: ['n2'], warnings: [] } as const;
    const status = statusOf({
      state: { upgrade },
      ages: { n1: 9000, n3: 9000 },
      servers: { n2 },
      reports: { n2: { alarms, systemId: '42' } },
    });
    expect(JSON.stringify(status).match(/(?<=`understudy )[^`]+/g)).toEqual([command]);
    expect(status.refusals).toHaveProperty('confirm-upgrade');
  });

  test('while the elected primary is still waiting for its replicas', () => {
    const status = statusOf({ reports: { n1: { openTerm: null } } });
    expect(status.verdict).toBe('no-primary');
    expect(status.summary).toBe(
      'No primary: n1 is waiting for a synchronous standby to catch up, and accepts writes after that.',
    );
  });
});

describe('a member', () => {
  test.each<[ServerReport, Partial<MemberReport>, string, string | null]>([
    [{ kind: 'starting' }, {}, 'starting', 'starting'],
    [
      { kind: 'starting', closed: { followsAs: 'n2_t1' } },
      {},
      'starting',
      'closed until a transaction with more than 64 savepoints ends on the primary',
    ],
    [{ kind: 'absent' }, {}, 'stopped', 'without a data directory'],
    [{ kind: 'unresponsive', forMs: 1234, was: 'replica' }, {}, 'failed', 'not answering for 1.2 s'],
    [{ kind: 'failing', forMs: 1, was: 'replica', fault: 'fsync' }, {}, 'failed', 'unable to write to its disk'],
    [{ kind: 'absent' }, { operation: { kind: 'cloning', bytesDone: 0, bytesTotal: null } }, 'cloning', 'cloning, 0 B'],
    [{ kind: 'absent' }, { operation: { kind: 'rewinding' } }, 'rewinding', 'rewinding'],
    [{ kind: 'absent' }, { operation: { kind: 'initdb' } }, 'starting', 'running initdb'],
    [replica('n2', { receiver: null, followsAs: null }), {}, 'running', 'not streaming from any server'],
    [replica('n2', { receiver: null }), {}, 'running', 'not streaming'],
    [replica('n2'), {}, 'running', null],
  ])('with %o and %o', (server, report, state, detail) => {
    expect(memberOf({ servers: { n2: server }, reports: { n2: report } }, 'n2')).toMatchObject({ state, detail });
  });

  test('without a recent report is unreachable and has no role', () => {
    expect(memberOf({ ages: { n2: 2001 } }, 'n2')).toMatchObject({
      role: 'none',
      state: 'unreachable',
      detail: 'not responding',
    });
    expect(memberOf({ ages: { n1: 2001 } }, 'n1')).toMatchObject({ role: 'none', state: 'unreachable' });
    const members = { ...threeMembers().members, n4: { ...threeMembers().members['n3']!, id: 'n4' } };
    expect(memberOf({ state: { members } }, 'n4')).toMatchObject({
      state: 'unreachable',
      postmasterPid: null,
      lagBytes: null,
    });
  });

  test('that is a primary of an older term has no role', () => {
    expect(memberOf({ servers: { n3: primary() } }, 'n3')).toMatchObject({ role: 'none' });
  });

  test('has a lag in bytes and in time, which is never negative', () => {
    const lag = new LagTracker();
    lag.recordPrimaryLsn(0x3000000n, 1000);
    lag.recordPrimaryLsn(0x3000060n, 9000);
    const behind = replica('n2', { replayLsn: 0x3000000n });
    // The lag is computed as of the report, which is 10 ms old.
    expect(memberOf({ servers: { n2: behind }, lag }, 'n2')).toMatchObject({ lagBytes: 0x60, lagMs: 990 });
    expect(memberOf({ servers: { n2: behind }, lag, ages: { n2: 1500 } }, 'n2')).toMatchObject({
      lagBytes: 0x60,
      lagMs: 0,
    });
    const ahead = replica('n2', { replayLsn: 0x3000100n });
    expect(memberOf({ servers: { n2: ahead }, lag }, 'n2')).toMatchObject({ lagBytes: 0, lagMs: 0 });
    expect(memberOf({ servers: { n2: replica('n2', { replayLsn: null, receiveLsn: null }) } }, 'n2')).toMatchObject({
      receiveLsn: null,
      replayLsn: null,
      lagBytes: null,
      lagMs: null,
    });
  });
});

test("a streaming replica has per-stage lag from the primary's view, and paused replay is shown", () => {
  const lag = new LagTracker();
  lag.recordPrimaryLsn(0x3000000n, 1000);
  lag.recordPrimaryLsn(0x3000060n, 9000);
  const sender = {
    applicationName: 'n2_t1',
    state: 'streaming',
    sentLsn: 0x3000060n,
    writeLsn: 0x3000060n,
    flushLsn: 0x3000000n,
    replayLsn: null,
    syncPriority: 1,
  };
  const servers = { n1: primary({ senders: [sender] }), n2: replica('n2', { replayPaused: true }) };
  expect(memberOf({ servers, lag }, 'n2')).toMatchObject({
    lagStages: {
      sent: { bytes: 0, ms: 0 },
      written: { bytes: 0, ms: 0 },
      flushed: { bytes: 0x60, ms: 990 },
      replayed: null,
    },
    replayPaused: true,
    detail: 'not replaying WAL, because an operator has paused replay',
  });
  expect(memberOf({ servers, lag }, 'n3')).not.toHaveProperty('lagStages');
  expect(memberOf({ servers, lag }, 'n1')).not.toHaveProperty('lagStages');
});

test('a cluster whose members all work is ready but degraded while one of them has an alarm', () => {
  const findings = [{ code: 'vacuum-held-back', words: 'x' }];
  expect(statusOf({ reports: { n1: { findings } } })).toMatchObject({
    verdict: 'degraded',
    ready: true,
    summary: expect.stringContaining('Something on n1 keeps VACUUM from removing dead rows.'),
  });
});

test('alarms have messages, and removed members have no alarms', () => {
  const { n3: _gone, ...members } = threeMembers().members;
  const reports = { n2: { alarms: ['x'] }, n3: { alarms: ['y'] } };
  expect(statusOf({ state: { members }, reports }).alarms).toEqual([
    { member: 'n2', code: 'x', message: 'A newer Understudy on n2 reports the alarm x.' },
  ]);
});

describe('a delayed replica', () => {
  const members = threeMembers().members;
  const state = {
    members: { ...members, n3: { ...members['n3']!, applyDelayMs: 3_600_000 } },
    rule: { ...RULE, cohort: ['n2'] },
  };

  test('is healthy despite its lag, and without streaming while it has local WAL to apply', () => {
    const shown = (n3: Partial<ReplicaServerReport>) => statusOf({ state, servers: { n3: replica('n3', n3) } });
    const lags = shown({ replayLsn: 0x1000000n });
    expect([lags.verdict, lags.members[2]]).toMatchObject([
      'healthy',
      { applyDelayMs: 3_600_000, lagBytes: 0x2000060, detail: null },
    ]);
    expect(shown({ replayLsn: 0x1000000n, receiver: null }).verdict).toBe('healthy');
    const walEnd = { timeline: 1, lsn: 0x3000060n, history: [] };
    expect(shown({ walEnd, receiver: null })).toMatchObject({
      verdict: 'degraded',
      members: [{}, {}, { detail: 'not streaming' }],
    });
  });
});

test("with acknowledgements from other zones, a replica in the primary's zone is healthy while it streams", () => {
  const { members, durability } = threeMembers();
  const zones: Readonly<Record<string, string>> = { n1: 'east', n2: 'east', n3: 'west' };
  const zoned = Object.fromEntries(Object.values(members).map(m => [m.id, { ...m, zone: zones[m.id]! }]));
  const state = {
    members: zoned,
    durability: { ...durability, acksFrom: 'other-zones' as const },
    rule: { ...RULE, cohort: ['n3'] },
  };
  expect(statusOf({ state })).toMatchObject({
    verdict: 'healthy',
    members: [{ zone: 'east' }, { zone: 'east' }, { zone: 'west' }],
  });
  expect(statusOf({ state, servers: { n2: replica('n2', { receiver: null }) } }).verdict).toBe('degraded');
  expect(statusOf({ state: { ...state, rule: { ...RULE, cohort: ['n2'] } } }).verdict).toBe('degraded');
});

test('a member without contact to etcd reports that, and makes no claim about durability', () => {
  const ages = { n1: 12_345, n2: 12_345, n3: 12_345 };
  const disconnected = statusOf({ silentMs: 12_345, ages });
  expect(disconnected.verdict).toBe('degraded');
  expect(disconnected.summary).toMatch(/^n2 has heard nothing from etcd for 12 s\. Before that, n1 was the primary\./);
  expect(disconnected.summary).not.toMatch(/every commit/);
  expect(disconnected.alarms).toEqual([
    { member: 'n2', code: 'store-unheard', message: expect.stringContaining('etcd') },
  ]);
  expect(statusOf({ silentMs: 1499 })).toMatchObject({ verdict: 'healthy', alarms: [] });
});

test.each<[Partial<StoreContact>, string, boolean]>([
  [{ problem: 'no-quorum' }, 'no quorum', true],
  [{ problem: 'no-space' }, 'NOSPACE', true],
  [{ problem: 'rolled-back' }, 'old snapshot', true],
  [{ sinceLeadershipProofMs: 2000 }, 'may have been replaced', false],
])('a primary without etcd (%j) says "%s", and passes its check only while it commits', (contact, words, ok) => {
  const status = statusOf({
    silentMs: 30_000,
    ages: { n2: 30_000, n3: 30_000 },
    contact: { member: 'n1', sinceLeadershipProofMs: 300, ...contact },
  });
  expect(status.summary).toContain(words);
  expect(status.members.map(({ state }) => state)).toEqual(['running', 'unknown', 'unknown']);
  expect(checkHealth(status, { path: 'primary', member: 'n1', maxLagBytes: null }).ok).toBe(ok);
});

test('a value in etcd that cannot be read is an alarm that names its key', () => {
  const contact = { unreadableKeys: [['notices/settings/n3', 'values: missing']] } as const;
  expect(statusOf({ silentMs: 1, contact })).toMatchObject({
    verdict: 'degraded',
    alarms: [{ code: 'store-unreadable', message: expect.stringContaining('notices/settings/n3 (values: missing)') }],
  });
});

describe('blocked writes', () => {
  const stopped = { kind: 'stopped', cleanShutdown: true, timeline: 1, checkpointLsn: 0n, crashed: false } as const;
  const hung = { kind: 'unresponsive', forMs: 900, was: 'replica' } as const;
  const idle = replica('n2', { receiver: null });
  const senders = ['n2', 'n3'].map(id => {
    const lsn = 0x3000060n;
    return {
      applicationName: `${id}_t1`,
      state: 'streaming',
      sentLsn: lsn,
      writeLsn: lsn,
      flushLsn: lsn,
      replayLsn: lsn,
    };
  }) as unknown as PrimaryServerReport['senders'];

  test.each<[string, boolean, Scenario]>([
    ['both standbys are stopped', true, { servers: { n2: stopped, n3: stopped } }],
    ['both hang with open connections', true, { servers: { n1: primary({ senders }), n2: hung, n3: hung } }],
    ['both run, but do not stream', true, { servers: { n2: idle, n3: idle } }],
    ['both machines are gone', true, { ages: { n2: 5000, n3: 5000 } }],
    ['one of two required is stopped', true, { state: { rule: { ...RULE, acks: 2 } }, servers: { n2: stopped } }],
    ['one is left', false, { servers: { n2: stopped } }],
    ['only their agents are gone', false, { servers: { n1: primary({ senders }) }, agentsEnded: ['n2', 'n3'] }],
  ])('%s: %s', (_name, isBlocked, scenario) => {
    const { verdict, durability, summary } = statusOf(scenario);
    expect([verdict, durability.blocked ?? false]).toEqual(['degraded', isBlocked]);
    expect([summary.includes('WRITES ARE BLOCKED'), summary.includes('every commit is on')]).toEqual([
      isBlocked,
      !isBlocked,
    ]);
  });
});

test('the summary gives the cause of a failed start', () => {
  const stopped = { kind: 'stopped', cleanShutdown: true, timeline: 1, checkpointLsn: 0n, crashed: false } as const;
  const { summary } = statusOf({ servers: { n2: stopped }, reports: { n2: { failure: 'FATAL: no' } } });
  expect(summary).toMatch(/^n2 is stopped\..* Last error on n2: FATAL: no\.$/);
});

test.each([
  ['bootstrap', 101, 0, null],
  ['bootstrap', 300, 200, 300],
  ['bootstrap', 50, 200, null],
  ['primary-exited', 50, 0, null],
  ['primary-exited', 300, 0, 300],
] as const)(
  'a primary since 100 by %s, started at %i and managed since %i, was restarted at %s',
  (trigger, startedAtMs, managedSinceMs, restartedAtMs) => {
    const times = { detectMs: null, raisedAtMs: 100, electedAtMs: 100, promotedAtMs: 100, establishedAtMs: 100 };
    const history = [{ term: 1, primary: 'n1', timeline: 1, trigger, reason: '', lostBytes: 0, ...times }];
    const { primarySince } = statusOf({ state: { history }, reports: { n1: { startedAtMs } }, managedSinceMs });
    expect(primarySince).toMatchObject({ to: 'n1', atMs: 100, restartedAtMs });
    const afterCrash = { state: { history }, reports: { n1: { startedAtMs: 500 } }, previousStartedAtMs: 101 };
    expect(statusOf(afterCrash).primarySince?.restartedAtMs).toBe(500);
  },
);

test('a long recovery shows its WAL file, although the agent cannot observe the server yet', () => {
  const servers = { n2: { kind: 'starting', replaying: '000000010000000000000007' } } as const;
  const reports = { n2: { operation: { kind: 'reconfiguring' } } } as const;
  expect(memberOf({ servers, reports }, 'n2')).toMatchObject({ detail: expect.stringContaining('replaying WAL file') });
});

test('G14: no part of the status says that writes work while the transaction IDs have run out', () => {
  const findings = ['vacuum-held-back', 'transaction-ids-exhausted'].map(code => ({ code, words: 'cause' }));
  const { verdict, summary, alarms } = statusOf({
    reports: { n1: { findings } },
    servers: { n2: replica('n2', { replayPaused: true }) },
  });
  expect([verdict, summary]).toEqual(['degraded', expect.stringContaining('WRITES FAIL')]);
  expect(alarms.flatMap(({ message }) => message.match(/Writes \w+/) ?? [])).toEqual(['Writes fail']);
});

test.each(['read-only-sync', 'read-only-synchronous', 'read-only-quorum'] as const)(
  '/%s passes the primary and the synchronous standbys',
  path => {
    const status = statusOf({ state: { rule: { ...RULE, cohort: ['n2'] } } });
    expect(['n1', 'n2', 'n3'].map(member => checkHealth(status, { path, member, maxLagBytes: null }).ok)).toEqual([
      true,
      true,
      false,
    ]);
  },
);

describe('a passing state', () => {
  test('a member that was just added is joining, until its first report is overdue', () => {
    const inputs = inputsOf();
    const reports = new Map([...inputs.reports].filter(([id]) => id !== 'n3'));
    const describeAfter = (ageMs: number): string =>
      buildStatusDocument({ ...inputs, reports, addedAtMs: new Map([['n3', inputs.nowMs - ageMs]]) }).summary;
    expect(describeAfter(3000)).toContain('n3 is joining');
    expect(describeAfter(60_000)).toContain('n3 is not responding');
  });

  test('the queue that drains after a failover is no reason for a faster machine', () => {
    const load = {
      workers: 1,
      saturatedWorkers: 0,
      running: { n1: 9 },
      waiting: {},
      onPrimary: { reads: 0, writes: 9 },
    };
    const traffic = { load, sessions: { pinned: 0 }, pools: [], readRoutes: { total: {}, recent: {} } };
    const router = { ...statusOf().router, traffic } as unknown as NonNullable<Scenario['router']>;
    const inputs = inputsOf({ router, reports: { n1: { waitingProcesses: 3 } } });
    const limitAfter = (ageMs: number): unknown =>
      buildStatusDocument({ ...inputs, primaryChangedAtMs: inputs.nowMs - ageMs }).limit?.resource;
    expect([limitAfter(3000), limitAfter(60_000)]).toEqual([undefined, 'primary-writes']);
  });
});

test('G14: a database that the maintenance cannot open is not said to be unaffected', () => {
  const words = 'database app: could not open file "base/16384/PG_VERSION": Permission denied';
  const [alarm] = statusOf({ reports: { n1: { findings: [{ code: 'maintenance-failing', words }] } } }).alarms;
  expect(alarm?.message).toContain('writes and reads in it fail on n1');
  expect(alarm?.message).not.toContain('not affected');
});
