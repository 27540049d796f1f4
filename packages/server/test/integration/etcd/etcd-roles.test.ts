import { type ChildProcess, spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { get } from 'node:https';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { afterAll, beforeAll, describe, expect, onTestFinished, test } from 'vitest';
import { freePort } from '../../../../../test/support/free-port.ts';
import { has } from '../../../../../test/support/requirements.ts';
import { until } from '../../../../../test/support/wait.ts';
import { EtcdGateway } from '../../../../store/src/etcd/gateway.ts';
import { callEtcd, listEtcdMembers } from '../../../../store/src/etcd/nodes.ts';
import { EtcdStore, type EtcdStoreOptions } from '../../../../store/src/etcd/store.ts';
import { toBase64 } from '../../../../store/src/etcd/values.ts';
import { createInitialState, createMemberSpec, durabilityFromSettings } from '../../../src/cluster-dir/members.ts';
import { generateMachineDirectories } from '../../../src/machine/prepare-machines.ts';
import { loadServiceSettings } from '../../../src/settings/service.ts';
import { ROUTERS_TOPIC } from '../../../src/supervisor/router-registry.ts';

const [ETCD, MEMBER, PROXY] = ['127.0.0.1', 'member', 'proxy'];

describe.runIf(has('etcd'))('an etcd with the files of `init`', () => {
  let directory: string;
  let node: ChildProcess;
  let peerPort: number;
  let member: EtcdStoreOptions;
  let proxy: EtcdStoreOptions;
  const stores: EtcdStore[] = [];
  const read = (...path: string[]): string => readFileSync(join(directory, ...path), 'utf8');
  const asProxy = (path: string, body: object) => callEtcd(proxy.endpoints, proxy, path, body);
  const key = (name: string) => ({ key: toBase64(`${proxy.prefix}${name}`) });

  beforeAll(async () => {
    directory = mkdtempSync(join(tmpdir(), 'understudy-etcd-'));
    const machines = { etcd: [ETCD], members: [MEMBER], proxies: [PROXY] };
    await generateMachineDirectories(
      directory,
      { ...machines, cluster: 'main', dataDirectory: directory, provider: 'auto' },
      'new',
    );
    const port = await freePort();
    peerPort = await freePort();
    const config = read(ETCD, 'etcd.yaml').replaceAll(/:23(79|80)\b/g, old => `:${old === ':2379' ? port : peerPort}`);
    writeFileSync(join(directory, ETCD, 'etcd.yaml'), config);
    node = spawn('etcd', ['--config-file', 'etcd.yaml'], { cwd: join(directory, ETCD), stdio: 'ignore' });
    const load = (name: string) => loadServiceSettings(join(directory, name), `${name}.yaml`, {});
    const { etcd, settings } = await load(MEMBER);
    const overrides = { endpoints: [`https://${ETCD}:${port}`], attemptTimeoutMs: 10_000 };
    member = { ...etcd, ...overrides };
    proxy = { ...(await load(PROXY)).etcd, ...overrides };
    await until('etcd', () => listEtcdMembers(member.endpoints, member));
    const state = createInitialState(
      'main',
      [createMemberSpec('n1', MEMBER, 5433)],
      durabilityFromSettings(settings, 'several'),
    );
    // The members of a new cluster set up the roles at the same time.
    stores.push(...(await Promise.all([1, 2, 3].map(() => EtcdStore.open(member, () => state)))));
  });
  afterAll(async () => {
    for (const store of stores) await store.close();
    if (node.kill('SIGKILL')) await once(node, 'exit');
    rmSync(directory, { recursive: true });
  });

  test("a proxy follows the state and sends a router's messages, but cannot change the state", async () => {
    const store = (await EtcdStore.open(proxy, null))!;
    stores.push(store);
    const { revision, state } = store.current;
    await expect(store.compareAndSwap(revision, { ...state, secretsGeneration: 1 })).rejects.toThrow(
      'permission denied',
    );
    await stores[0]!.compareAndSwap(revision, { ...state, secretsGeneration: 1 });
    for (const topic of [ROUTERS_TOPIC, 'heartbeats']) await store.publishTopicMessage(topic, 'p1', {});
    expect(store.current.state.secretsGeneration).toBe(1);
  });

  test.each(['state', 'members/n1', 'notices/secrets/n1', 'notices/settings/n1'])(
    'a proxy can neither write nor delete %s, with or without its password',
    async name => {
      for (const path of ['kv/put', 'kv/deleterange']) {
        await expect(asProxy(path, key(name))).rejects.toThrow('permission denied');
        await expect(callEtcd(proxy.endpoints, { tls: proxy.tls, login: null }, path, key(name))).rejects.toMatchObject(
          { kind: 'refused' },
        );
      }
    },
  );

  test.each([
    ['auth/disable', {}],
    ['auth/user/grant', { user: 'proxy', role: 'root' }],
    ['cluster/member/add', { peerURLs: ['https://127.0.0.1:1'] }],
  ])('a proxy may not call %s', async (path, body) => {
    await expect(asProxy(path, body)).rejects.toThrow('permission denied');
  });

  test('reads succeed while another member changes the roles, before authentication is on', async () => {
    const [reader, admin] = [new EtcdGateway(member), new EtcdGateway(member)];
    await admin.call('auth/disable', {});
    onTestFinished(async () => {
      await admin.call('auth/enable', {});
      for (const gateway of [reader, admin]) gateway.close();
    });
    // etcd refuses only a read that overlaps the change.
    for (let round = 0; round < 25; round++) {
      const reads = Array.from({ length: 8 }, () => reader.call('kv/range', key('state')));
      const grant = admin.call('auth/user/grant', { user: 'root', role: 'root' });
      await expect(Promise.all([...reads, grant])).resolves.toHaveLength(9);
    }
  });

  test('an unreadable message of a proxy keeps no member from starting', async () => {
    await asProxy('kv/put', { ...key('news/p1'), value: toBase64('text') });
    stores.push((await EtcdStore.open(member, null))!);
    expect(stores.at(-1)!.current.state.name).toBe('main');
  });

  test('the client port needs a certificate, and the peer port that of an etcd node', async () => {
    expect(
      await listEtcdMembers(member.endpoints, { ...member, tls: { ...member.tls!, cert: null, key: null } }),
    ).toBeNull();
    const isPeer = (machine: string, name: string): Promise<boolean> =>
      new Promise(resolve => {
        const tls = {
          ca: read(ETCD, 'etcd-peer-ca.crt'),
          cert: read(machine, `${name}.crt`),
          key: read(machine, `${name}.key`),
        };
        get(`https://${ETCD}:${peerPort}/version`, { ...tls, agent: false }, response =>
          resolve(response.resume().statusCode === 200),
        ).on('error', () => resolve(false));
      });
    expect([await isPeer(ETCD, 'etcd-peer'), await isPeer(PROXY, 'machine')]).toEqual([true, false]);
  });
});
