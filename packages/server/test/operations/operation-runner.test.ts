import { join } from 'node:path';
import type { ClusterState, SoftwareList } from '@understudy/core/cluster';
import { DEFAULT_SETTINGS } from '@understudy/core/cluster';
import type { OperationRequest } from '@understudy/core/failover';
import { parseSettings } from '@understudy/core/schemas';
import { describe, expect, test } from 'vitest';
import { until } from '../../../../test/support/wait.ts';
import { DEFAULT_RULE, healthyReports } from '../../../core/test/failover/view-builder.ts';
import { EmbeddedStore } from '../../../store/src/embedded.ts';
import { testDirectory, threeMembers } from '../../../store/test/fixture.ts';
import { OperationContext } from '../../src/operations/context.ts';
import { OperationRunner } from '../../src/operations/operation-runner.ts';
import { EventLog } from '../../src/status/event-log.ts';
import { member, status } from '../support/status.ts';

const RULE = DEFAULT_RULE;
const SWITCHOVER = { kind: 'switchover', to: 'n2' } as const;

function settingsOf(input: Record<string, unknown>) {
  const parsed = parseSettings(input);
  if (!parsed.ok) throw new Error(JSON.stringify(parsed.issues));
  return parsed.settings;
}

async function operator(
  change: Partial<ClusterState> = {},
  host = '127.0.0.1',
  software: SoftwareList = [],
  isLocal = true,
) {
  const directory = testDirectory();
  const store = await EmbeddedStore.create(join(directory, 'state.json'), { ...threeMembers(), rule: RULE, ...change });
  const events = new EventLog(join(directory, 'events.jsonl'));
  const secrets = { superuser: 'p/w', superuserRole: 'postgres', replication: 'r', router: 'x', token: 't' };
  let sequence = 0;
  const made = new OperationRunner({
    store,
    events,
    secrets: () => secrets,
    installation: { account: null, provider: null as never },
    major: 18,
    directory: '/',
    machineTls: null,
    infrastructureProbes: { certificates: () => [], etcd: async () => [] },
    settings: settingsOf({ host, memberPort: 30_000 + Math.floor(Math.random() * 20_000) }),
    routerAddress: () => ({ host, port: 5432 }),
    localMember: null,
    setDataAside: async () => undefined,
    memberPlacement: isLocal
      ? { where: 'here', claimPort: async used => Math.max(...used) + 1 }
      : { where: 'elsewhere' },
    // Nothing listens on port 1.
    status: () =>
      status({
        members: [member('n1', { role: 'primary', port: 1 })],
        term: store.current.state.rule?.term ?? 0,
        primary: store.current.state.rule?.primary ?? null,
      }),
    reports: () => new Map(healthyReports().map(report => [report.id, { ...report, sequence: ++sequence }])),
    processSettings: () => ({}),
    configuredSettings: () => DEFAULT_SETTINGS,
    software: () => software,
    stop: () => undefined,
    sendTestNotification: async () => undefined,
    listRouters: async () => [],
    watchStatements: () => () => undefined,
    wakeAgents: () => undefined,
  });
  return { operator: made, store, events };
}

type Fixture = Awaited<ReturnType<typeof operator>>;

/** Acts like an agent: removes the intent from the state, then emits the events. */
async function settle(
  { store, events }: Fixture,
  next: (state: ClusterState) => ClusterState,
  reason: string,
  eventDelayMs: number,
): Promise<void> {
  await until('the stored intent', () => store.current.state.intent !== null);
  const { revision, state } = store.current;
  const after = { ...next(state), intent: null };
  await store.compareAndSwap(revision, after);
  await new Promise(resolve => setTimeout(resolve, eventDelayMs));
  events.appendStateChange(state, after, reason);
}

describe('a change of the primary', () => {
  test('returns the new primary', async () => {
    const made = await operator();
    const pending = made.operator.perform(SWITCHOVER, 10_000);
    await settle(
      made,
      state => ({ ...state, rule: { ...RULE, term: 8, primary: 'n2', cohort: ['n3'] } }),
      'Elected.',
      0,
    );
    expect(await pending).toEqual({ message: 'The switchover is complete: n2 is the primary.', member: 'n2', term: 8 });
  });

  const elect = (made: Fixture, primary: string): Promise<void> =>
    settle(made, state => ({ ...state, rule: { ...RULE, term: 8, primary, cohort: [] } }), 'Elected.', 0);

  test.each<[OperationRequest, string]>([
    [SWITCHOVER, 'n3'],
    [SWITCHOVER, 'n1'],
    [{ kind: 'switchover', to: null }, 'n1'],
    [{ kind: 'failover', to: 'n2', acceptDataLoss: false }, 'n3'],
    [{ kind: 'move', from: 'n1', to: 'n2' }, 'n3'],
  ])('%j fails and names the primary if %s is elected', async (request, primary) => {
    const made = await operator({}, '127.0.0.1', [], false);
    const outcome = made.operator.perform(request, 5000).catch((error: unknown) => error);
    await elect(made, primary);
    const message = expect.stringContaining(`${primary} is the primary`);
    expect(await outcome).toMatchObject({ code: 'other-primary', message });
    expect(made.store.current.state.members['n1']?.lifecycle).toBe('member');
  });

  test.each(['n2', 'n3'])('that names no member succeeds if %s is elected', async primary => {
    const made = await operator();
    const pending = made.operator.perform({ kind: 'switchover', to: null }, 10_000);
    await elect(made, primary);
    expect(await pending).toMatchObject({ member: primary });
  });

  test('is judged by the new term, even if the event arrives before the state change', async () => {
    const made = await operator();
    const outcome = made.operator.perform(SWITCHOVER, 300).catch((error: unknown) => error);
    await until('the stored intent', () => made.store.current.state.intent !== null);
    const { state } = made.store.current;
    made.events.appendStateChange(state, { ...state, intent: null, rule: { ...RULE, term: 8, primary: 'n2' } }, '');
    expect(await outcome).toMatchObject({ code: 'timed-out' });
  });

  test('fails if it is refused, even when the event arrives after the state change', async () => {
    const made = await operator();
    const pending = made.operator.perform(SWITCHOVER, 10_000);
    const refused = expect(pending).rejects.toMatchObject({ code: 'intent-refused', message: 'n2 is too far behind.' });
    await settle(made, state => state, 'n2 is too far behind.', 100);
    await refused;
  });

  test('succeeds even if the agent died before it sent the event', async () => {
    const made = await operator();
    const pending = made.operator.perform(SWITCHOVER, 10_000);
    await until('the stored intent', () => made.store.current.state.intent !== null);
    const { revision, state } = made.store.current;
    await made.store.compareAndSwap(revision, {
      ...state,
      intent: null,
      rule: { ...RULE, term: 8, primary: 'n2', cohort: ['n3'] },
    });
    expect(await pending).toMatchObject({ member: 'n2' });
  });

  test('is withdrawn on timeout if no agent has started it', async () => {
    const made = await operator();
    await expect(made.operator.perform(SWITCHOVER, 30)).rejects.toMatchObject({ code: 'timed-out' });
    expect(made.store.current.state.intent).toBeNull();
    expect(made.events.eventsAfter(0, 10).map(({ kind }) => kind)).toEqual(['switchover-requested', 'intent-refused']);
  });

  test('is not withdrawn on timeout once its election has begun', async () => {
    const made = await operator();
    const pending = made.operator.perform(SWITCHOVER, 300);
    const late = expect(pending).rejects.toMatchObject({ code: 'timed-out' });
    await until('the stored intent', () => made.store.current.state.intent !== null);
    const { revision, state } = made.store.current;
    const proposal = { term: 8, by: 'n1', trigger: 'switchover', atMs: 0, noticedMs: 0 } as const;
    await made.store.compareAndSwap(revision, { ...state, proposal });
    await late;
    expect(made.store.current.state.intent).not.toBeNull();
  });

  test.each<[string, Partial<ClusterState>, string, string]>([
    ['while the cluster is created', { rule: null }, 'n2', 'no-primary'],
    ['while paused', { paused: { atMs: 1 } }, 'n2', 'cluster-paused'],
    [
      'while another is in progress',
      { intent: { kind: 'switchover', id: 'w', to: null, fromTerm: 7, atMs: 0 } },
      'n2',
      'intent-pending',
    ],
    ['to an unknown member', {}, 'n9', 'unknown-member'],
    ['to the primary itself', {}, 'n1', 'intent-refused'],
  ])('%s is refused at once and changes nothing', async (_when, change, to, code) => {
    const made = await operator(change);
    await expect(made.operator.perform({ kind: 'switchover', to }, 10_000)).rejects.toMatchObject({ code });
    expect(made.store.current.revision).toBe(1);
  });
});

describe('members', () => {
  test('that are added concurrently get distinct IDs and ports', async () => {
    const made = await operator();
    const late = Promise.allSettled([1, 2, 3].map(() => made.operator.perform({ kind: 'add-replica' }, 0)));
    await late;
    const members = Object.values(made.store.current.state.members);
    expect(members.map(({ id }) => id)).toEqual(['n1', 'n2', 'n3', 'n4', 'n5', 'n6']);
    expect(new Set(members.map(({ port }) => port)).size).toBe(6);
  });

  test.each([
    ['add-replica', { kind: 'add-replica' }],
    ['remove-replica', { kind: 'remove-replica', id: 'n3' }],
  ] as const)('cannot change while the cluster is paused: %s', async (_what, request) => {
    const made = await operator({ paused: { atMs: 1 } });
    await expect(made.operator.perform(request, 0)).rejects.toMatchObject({ code: 'cluster-paused' });
    expect(made.store.current.revision).toBe(1);
  });

  test('the primary is not removed', async () => {
    await expect((await operator()).operator.perform({ kind: 'remove-replica', id: 'n1' }, 0)).rejects.toMatchObject({
      code: 'remove-primary',
    });
  });

  test('a removed member is marked as leaving until the agents drop it from the state', async () => {
    const made = await operator();
    const removal = made.operator.perform({ kind: 'remove-replica', id: 'n3' }, 10_000);
    await until('the mark', () => made.store.current.state.members['n3']?.lifecycle === 'leaving');
    const { revision, state } = made.store.current;
    const { n3: _gone, ...members } = state.members;
    await made.store.compareAndSwap(revision, { ...state, members });
    expect(await removal).toMatchObject({ member: 'n3' });
  });
});

test('pause and resume are idempotent', async () => {
  const made = await operator();
  for (const kind of ['pause', 'pause', 'resume', 'resume'] as const) await made.operator.perform({ kind }, 0);
  expect(made.store.current.state.paused).toBeNull();
  expect(made.events.eventsAfter(0, 10).map(({ kind }) => kind)).toEqual(['paused', 'resumed']);
});

test('addresses and passwords are escaped in URLs', async () => {
  expect((await operator({}, '::1')).operator.url('router')).toBe('postgresql://postgres:p%2Fw@[::1]:5432/postgres');
  expect((await operator()).operator.url('primary')).toBe('postgresql://postgres:p%2Fw@127.0.0.1:1/postgres');
});

describe('access rules', () => {
  const RULES = 'host all all all scram-sha-256';
  const current = ['n1', { version: '2', features: ['access-rules'] }] as const;

  test('are refused while a member or proxy would ignore them', async () => {
    const made = await operator({}, undefined, [current, ['p1', { version: '1', features: [] }], ['p2', undefined]]);
    await expect(made.operator.access.replace(RULES, false, 0)).rejects.toThrow('on p1, p2 would ignore');
    expect(made.store.current.state.access).toBeUndefined();
  });

  test('are a required feature until they are removed', async () => {
    const made = await operator({}, undefined, [current]);
    for (const text of [RULES, null]) {
      // No agent runs that could load them.
      await expect(made.operator.access.replace(text, false, 0)).rejects.toMatchObject({ code: 'timed-out' });
      expect(made.store.current.state.requiredFeatures).toEqual(text === null ? [] : ['access-rules']);
    }
  });
});

test('an update that always loses to another writer is reported as a conflict', async () => {
  const { store, events } = await operator();
  const context = new OperationContext({ store, events, status, reports: () => new Map() }, () => expect.unreachable());
  const update = (state: ClusterState): ClusterState => {
    void store.compareAndSwap(store.current.revision, { ...state });
    return { ...state };
  };
  await expect(context.updateState(update, 'A test.')).rejects.toThrow('20 attempts conflicted with other changes');
});

test('a wait that times out names the last failure', async () => {
  const { store, events } = await operator();
  const context = new OperationContext({ store, events, status, reports: () => new Map() }, () => expect.unreachable());
  const failure = { kind: 'action-failed', member: 'n2', term: null, message: 'n2 is read-only.', inputs: {} } as const;
  events.append({ ...failure, atMs: Date.now() });
  expect(context.createTimeoutError('The reload', 60_000).message).toMatch(/^The reload did not .* n2 is read-only\.$/);
});
