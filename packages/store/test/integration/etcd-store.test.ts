import { randomUUID } from 'node:crypto';
import type { Store } from '@understudy/core/cluster';
import { afterAll, beforeAll, describe, expect, onTestFinished, test, vi } from 'vitest';
import { EtcdCluster } from '../../../../test/support/etcd-fixture.ts';
import { has } from '../../../../test/support/requirements.ts';
import { until } from '../../../../test/support/wait.ts';
import { parseRemoteEvent } from '../../../server/src/supervisor/proxy-messages.ts';
import { EtcdGateway } from '../../src/etcd/gateway.ts';
import { EtcdStore, type EtcdStoreOptions } from '../../src/etcd/store.ts';
import { encodeEtcdValue, toBase64 } from '../../src/etcd/values.ts';
import { RemoteStore } from '../../src/remote.ts';
import { serveStore } from '../../src/serve.ts';
import { RecordingListener, testStoreContract } from '../contract.ts';
import { createLinkPair, makeReport, threeMembers } from '../fixture.ts';

let etcd: EtcdCluster;
let clusters = 0;

beforeAll(async () => {
  etcd = await EtcdCluster.start(3);
});
afterAll(() => etcd.stop());

function options(change: Partial<EtcdStoreOptions> = {}): EtcdStoreOptions {
  return {
    endpoints: etcd.endpoints,
    prefix: `/understudy/c${clusters}/`,
    tls: null,
    login: null,
    attemptTimeoutMs: 5000,
    ...change,
  };
}

async function open(change: Partial<EtcdStoreOptions> = {}): Promise<EtcdStore> {
  const store = await EtcdStore.open(options(change), threeMembers);
  onTestFinished(() => store.close());
  return store;
}

/**
 * Kills node 0 and waits for the others. If it was the etcd leader, they accept no writes until they have elected a new
 * one.
 */
async function killFirstNode(): Promise<void> {
  await etcd.signal(0, 'SIGKILL');
  await etcd.waitUntilHealthy();
}

/** Switches to a new key prefix, so that the test has its own Understudy cluster. */
function useNewPrefix(): void {
  clusters += 1;
}

describe.runIf(has('etcd'))('the etcd store', () => {
  testStoreContract((): Promise<Store> => {
    useNewPrefix();
    return open();
  });

  test('a state with a newer schema is rejected at startup, and left untouched by a running store', async () => {
    useNewPrefix();
    const store = await open();
    const { revision, state } = store.current;
    const key = Buffer.from(`${options().prefix}state`).toString('base64');
    const value = { stamp: { by: 'later', n: 1 }, content: { change: 'c', state: { ...state, schema: 2 } } };
    await etcd.request(0, 'kv/put', { key, value: Buffer.from(JSON.stringify(value)).toString('base64') });
    await expect(open()).rejects.toMatchObject({ code: 'state-newer' });
    await expect(store.publishReport(makeReport('n1'))).rejects.toMatchObject({ code: 'state-newer' });
    expect(store.current).toEqual({ revision, state });
    await expect(store.compareAndSwap(revision, state)).rejects.toMatchObject({ code: 'state-newer' });
  });

  const putAsOtherBuild = (name: string, content: unknown): Promise<unknown> =>
    etcd.request(0, 'kv/put', {
      key: toBase64(options().prefix + name),
      value: encodeEtcdValue({ stamp: { by: randomUUID(), n: 1 }, content }),
    });

  test('another build: an unreadable state renews no lease, until the state is readable again', async () => {
    useNewPrefix();
    const store = await open();
    const { state } = store.current;
    await putAsOtherBuild('state', { state: { ...state, durability: { ...state.durability, mode: 'later' } } });
    await expect(store.publishReport(makeReport('n1'))).rejects.toThrow('durability.mode');
    expect(store.contact.problem).toBe('unreadable');
    await expect(store.catchUp()).rejects.toThrow('durability.mode');
    await expect(open()).rejects.toMatchObject({ code: 'format-unknown' });
    await putAsOtherBuild('state', { state: { ...state, later: 1 } });
    await vi.waitFor(() => store.publishReport(makeReport('n1')), 60_000);
    await store.compareAndSwap(store.current.revision, { ...store.current.state, paused: { atMs: 1 } });
    expect((await store.read()).state).toMatchObject({ later: 1, paused: { atMs: 1 } });
    expect(store.unreadableKeys).toEqual([]);
  });

  test.each<[string, object]>([
    ['alarms', { alarms: undefined }],
    ['server', { server: { kind: 'later' } }],
    ['promisedTerm', { promisedTerm: '1' }],
  ])('another build: a report with unreadable %s is only a sign of life for agents', async (field, change) => {
    useNewPrefix();
    const store = await open();
    const [listener, agent, links] = [new RecordingListener(), new RecordingListener(), createLinkPair()];
    store.watch(listener);
    new RemoteStore(links[1]).watch(agent);
    serveStore(store, links[0], { id: 'n1', onReport: () => undefined });
    await putAsOtherBuild('members/n2', { ...makeReport('n2'), ...change });
    await store.publishReport(makeReport('n1'));
    expect(listener.reports.map(({ id }) => id)).toEqual(['n1']);
    expect(store.unreadableKeys).toEqual([['members/n2', expect.stringContaining(field)]]);
    await vi.waitFor(() => expect(agent.reports).toMatchObject([{ id: 'n2', isUnreadable: true }]), 60_000);

    const extended = { ...makeReport('n2'), later: 1, alarms: ['later'], operation: { kind: 'later' } };
    await putAsOtherBuild('members/n2', extended);
    await store.publishReport(makeReport('n1'));
    expect(listener.reports).toContainEqual(extended);
    expect(store.unreadableKeys).toEqual([]);
  });

  test('another build: a message that its listener cannot parse is listed until its writer exits', async () => {
    useNewPrefix();
    const [store, other] = [await open(), await open()];
    await other.publishTopicMessage('later', 'n2', {});
    await store.publishReport(makeReport('n1'));
    store.watchTopicMessages(({ content }) => content === null || parseRemoteEvent(content));
    expect(store.unreadableKeys).toEqual([['notices/later/n2', expect.stringContaining('atMs')]]);
    await other.close();
    await store.publishReport(makeReport('n1'));
    expect(store.unreadableKeys).toEqual([]);
  });

  test('a restored snapshot is used if it has the latest state, and refused if it has not', async () => {
    const own = await EtcdCluster.start(1);
    onTestFinished(() => own.stop());
    const store = await open({ endpoints: own.endpoints });
    const listener = new RecordingListener();
    store.watch(listener);
    const publish = (sequence: number): Promise<void> =>
      vi.waitFor(() => store.publishReport(makeReport('n1', { sequence })), 60_000);
    await own.signal(0, 'SIGKILL');
    const restoreFiles = own.snapshot();
    const restore = async (): Promise<void> => {
      await own.signal(0, 'SIGKILL');
      restoreFiles();
      own.startNode(0);
    };
    own.startNode(0);
    for (let sequence = 1; sequence < 30; sequence++) await publish(sequence);
    await restore();
    await publish(30);
    expect(listener.reports.at(-1)?.sequence).toBe(30);
    const { current } = await store.compareAndSwap(store.current.revision, { ...threeMembers(), paused: { atMs: 1 } });
    await restore();
    await vi.waitUntil(() => store.contact.problem === 'rolled-back', 60_000);
    await expect(store.publishReport(makeReport('n1'))).rejects.toThrow('lost the latest state');
    expect(store.current).toEqual(current);
  });

  test('stores that initialize concurrently all end up with the same state', async () => {
    useNewPrefix();
    const stores = await Promise.all([1, 2, 3, 4].map(() => open()));
    expect(new Set(stores.map(({ current }) => current.revision)).size).toBe(1);
  });

  test('stores see each other, and only one change per revision succeeds', async () => {
    useNewPrefix();
    const [a, b] = [await open(), await open()];
    const witness = new RecordingListener();
    b.watch(witness);
    await a.publishReport(makeReport('n1'));
    const { revision, state } = a.current;
    const results = await Promise.all(
      [a, b].map((store, i) => store.compareAndSwap(revision, { ...state, paused: { atMs: i } })),
    );
    expect(results.map(({ kind }) => kind).toSorted()).toEqual(['conflict', 'done']);
    await until(
      'an update from the other store',
      () => witness.reports.length === 1 && witness.states.at(-1)?.revision === results[0]!.current.revision,
    );
  });

  test('a store that has caught up has every earlier change, and one that has lost etcd does not catch up', async () => {
    useNewPrefix();
    const [writer, reader] = [await open(), await open()];
    await reader.catchUp();
    for (const name of ['a', 'b', 'c']) {
      await writer.compareAndSwap(writer.current.revision, { ...writer.current.state, name });
      await reader.catchUp();
      expect(reader.current.state.name).toBe(name);
    }
    const lost = await EtcdStore.resume(options({ endpoints: ['http://127.0.0.1:1'] }), writer.current.state, []);
    onTestFinished(() => lost.close());
    await expect(lost.catchUp()).rejects.toThrow();
  });

  test('a report resolves only after all earlier reports have been received', async () => {
    useNewPrefix();
    const [a, b] = [await open(), await open()];
    const witness = new RecordingListener();
    b.watch(witness);
    for (let sequence = 1; sequence <= 20; sequence++) {
      await a.publishReport(makeReport('n1', { sequence }));
      await b.publishReport(makeReport('n2', { sequence }));
      expect(witness.reports.findLast(({ id }) => id === 'n1')?.sequence).toBe(sequence);
    }
  });

  test('notices reach current and later watchers and expire with their process; events are delivered once', async () => {
    useNewPrefix();
    const [a, b] = [await open(), await open()];
    const received: unknown[] = [];
    b.watchTopicMessages(({ topic, from, content }) => received.push([topic, from, content]));
    await a.publishTopicMessage('routers', 'p1', { clients: 1 });
    for (let i = 0; i < 50; i++) a.broadcast('n1', i);
    await until('all published changes', () => received.length === 51);
    expect(received).toEqual([
      ['routers', 'p1', { clients: 1 }],
      ...Array.from({ length: 50 }, (_, i) => ['news', 'n1', i]),
    ]);
    const late: unknown[] = [];
    (await open()).watchTopicMessages(({ topic, from, content }) => late.push([topic, from, content]));
    expect(late).toEqual([['routers', 'p1', { clients: 1 }]]);
    await a.close();
    await until('the end of the process', () => received.length === 52);
    expect(received.at(-1)).toEqual(['routers', 'p1', null]);
  });

  test('a watch resumes where it stopped after its node dies', async () => {
    useNewPrefix();
    const [a, b] = [await open({ endpoints: [etcd.endpoints[1]!] }), await open()];
    const witness = new RecordingListener();
    b.watch(witness);
    await killFirstNode();
    let { revision, state } = a.current;
    for (let atMs = 1; atMs <= 3; atMs++) {
      const { current } = await changeWithRetry(a, { ...state, paused: { atMs } });
      ({ revision, state } = current);
    }
    await until('the changes made in the meantime', () => witness.states.at(-1)?.revision === revision);
    etcd.startNode(0);
    await etcd.waitUntilHealthy();
  });

  test('the state is read again when the watched revisions were compacted', async () => {
    useNewPrefix();
    const a = await open({ endpoints: [etcd.endpoints[1]!] });
    const b = await open({ endpoints: [etcd.endpoints[0]!] });
    const witness = new RecordingListener();
    b.watch(witness);
    await killFirstNode();
    const { current } = await changeWithRetry(a, { ...a.current.state, paused: { atMs: 1 } });
    await a.publishReport(makeReport('n3'));
    const { header } = (await etcd.request(1, 'kv/range', { key: 'AA==' })) as { header: { revision: string } };
    await etcd.request(1, 'kv/compaction', { revision: header.revision, physical: true });
    etcd.startNode(0);
    await etcd.waitUntilHealthy();
    await until(
      'the state after the gap',
      () => witness.states.at(-1)?.revision === current.revision && witness.reports.length > 0,
    );
  });

  test('endpoints that are not configured are discovered from etcd', async () => {
    const gateway = new EtcdGateway({ ...options(), endpoints: [etcd.endpoints[0]!], attemptTimeoutMs: 2000 });
    onTestFinished(() => gateway.close());
    await gateway.discoverEndpoints();
    await killFirstNode();
    expect(await gateway.call('maintenance/status', {})).toMatchObject({ version: expect.any(String) as string });
    etcd.startNode(0);
    await etcd.waitUntilHealthy();
  });

  test('a watch that is too far behind to catch up in one response restarts from the current revision', {
    tags: 'slow',
  }, async () => {
    useNewPrefix();
    const a = await open({ endpoints: [etcd.endpoints[1]!] });
    const b = await open({ endpoints: [etcd.endpoints[0]!] });
    const received: unknown[] = [];
    b.watchTopicMessages(({ topic, from, content }) => received.push([topic, from, content]));
    await killFirstNode();
    // etcd sends up to a thousand revisions in one response to a watch that is catching up.
    for (let i = 0; i < 40; i++) await a.publishTopicMessage('load', 'p1', `${i}`.padEnd(300_000, '.'));
    a.broadcast('n1', 'the last event');
    await a.publishTopicMessage('routers', 'p1', 'now');
    etcd.startNode(0);
    await etcd.waitUntilHealthy();
    await until('the current state', () => received.some(each => JSON.stringify(each) === '["routers","p1","now"]'));
    expect(received).toContainEqual(['news', 'n1', 'the last event']);
    await b.publishReport(makeReport('n2'));
  });

  test('a hung node is tried last from then on, and the watch moves to another node', async () => {
    useNewPrefix();
    const store = await open({ attemptTimeoutMs: 500 });
    await etcd.signal(0, 'SIGSTOP');
    onTestFinished(() => etcd.signal(0, 'SIGCONT'));
    await store.publishReport(makeReport('n1')).catch(() => undefined);
    let answered = 0;
    for (let sequence = 2; answered < 5; sequence++) {
      await store.publishReport(makeReport('n1', { sequence })).then(
        () => (answered += 1),
        () => (answered = 0),
      );
      if (sequence > 40) throw new Error('reports were not answered by the other nodes');
    }
    await etcd.signal(0, 'SIGCONT');
    await etcd.waitUntilHealthy();
  });

  test('no operation succeeds without a quorum, and the store recovers afterwards', async () => {
    useNewPrefix();
    const store = await open({ attemptTimeoutMs: 500 });
    const { revision, state } = store.current;
    await etcd.signal(1, 'SIGKILL');
    await etcd.signal(2, 'SIGKILL');
    await expect(store.compareAndSwap(revision, { ...state, paused: { atMs: 1 } })).rejects.toThrow();
    await expect(store.read()).rejects.toThrow();
    etcd.startNode(1);
    etcd.startNode(2);
    await etcd.waitUntilHealthy();
    const { current } = await changeWithRetry(store, { ...state, paused: { atMs: 2 } });
    expect(current.state.paused).toEqual({ atMs: 2 });
    // The watch may take longer to reconnect than one short attempt lasts.
    await until('an answered report', () =>
      store.publishReport(makeReport('n1')).then(
        () => true,
        () => false,
      ),
    );
  });

  test('etcd authentication: the password is required, and an invalid token is renewed', { tags: 'slow' }, async () => {
    useNewPrefix();
    for (const [path, body] of [
      ['auth/user/add', { name: 'root', password: 'secret' }],
      ['auth/role/add', { name: 'root' }],
      ['auth/user/grant', { user: 'root', role: 'root' }],
      ['auth/enable', {}],
    ] as const)
      await etcd.request(0, path, body);
    const login = { user: 'root', password: 'secret' };
    try {
      const store = await open({ login });
      await store.publishReport(makeReport('n1'));
      await expect(open()).rejects.toThrow();
      await expect(open({ login: { user: 'root', password: 'wrong' } })).rejects.toThrow(/authentication failed/);
      // etcd keeps tokens only in memory, so a restart invalidates them.
      for (const i of [0, 1, 2]) {
        await etcd.signal(i, 'SIGKILL');
        etcd.startNode(i);
        await etcd.waitUntilHealthy();
      }
      const { current } = await changeWithRetry(store, { ...store.current.state, paused: { atMs: 3 } });
      expect(current.state.paused).toEqual({ atMs: 3 });
    } finally {
      const { token } = (await etcd.request(0, 'auth/authenticate', {
        name: login.user,
        password: login.password,
      })) as { token: string };
      await fetch(`${etcd.endpoints[0]}/v3/auth/disable`, {
        method: 'POST',
        body: '{}',
        headers: { authorization: token },
      });
    }
  });
});

/** Changes the state and retries after a timeout or a conflict, as agents do. */
async function changeWithRetry(
  store: EtcdStore,
  next: EtcdStore['current']['state'],
): ReturnType<EtcdStore['compareAndSwap']> {
  for (let attempt = 1; ; attempt++) {
    try {
      const { revision } = await store.read();
      const result = await store.compareAndSwap(revision, next);
      if (result.kind === 'done') return result;
    } catch (error) {
      if (attempt > 50) throw error;
      await new Promise(resolve => setTimeout(resolve, 100));
    }
  }
}
