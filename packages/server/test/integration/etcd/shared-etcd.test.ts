import { describe, expect, onTestFinished, test } from 'vitest';
import { EtcdCluster } from '../../../../../test/support/etcd-fixture.ts';
import { has } from '../../../../../test/support/requirements.ts';
import { callEtcd } from '../../../../store/src/etcd/nodes.ts';
import { EtcdStore, type EtcdStoreOptions } from '../../../../store/src/etcd/store.ts';
import { toBase64 } from '../../../../store/src/etcd/values.ts';
import { threeMembers } from '../../../../store/test/fixture.ts';
import { openStoreWithRetry } from '../../../src/provision/open-store.ts';

async function startEtcd() {
  const etcd = await EtcdCluster.start(1, { 'enable-v2': 'true', 'bcrypt-cost': '4' });
  onTestFinished(() => etcd.stop());
  const options: EtcdStoreOptions = {
    endpoints: etcd.endpoints,
    prefix: '/understudy/main/',
    tls: null,
    login: { user: 'root', password: 'secret' },
    manageRoles: true,
    attemptTimeoutMs: 10_000,
  };
  const call = (path: string, body: object = {}) =>
    callEtcd<{ users?: string[]; roles?: string[] }>(etcd.endpoints, options, path, body);
  return {
    options,
    call,
    put: (key: string) => call('kv/put', { key: toBase64(key) }),
    open: async (change: Partial<EtcdStoreOptions> = {}) =>
      (await EtcdStore.open({ ...options, ...change }, threeMembers)).close(),
    readAccess: async () => ({
      needsLogin: 'error' in (await etcd.request(0, 'kv/range', { key: toBase64('any') })),
      users: (await call('auth/user/list')).users,
      roles: (await call('auth/role/list')).roles,
    }),
  };
}

describe.runIf(has('etcd'))('access control in a shared etcd', () => {
  test.each(['/service/shop/leader', '/understudy/main2/state'])('is refused beside the key %s', async key => {
    const { put, open, readAccess } = await startEtcd();
    await put(key);
    await expect(open()).rejects.toMatchObject({ code: 'etcd-shared', message: expect.stringContaining(key) });
    await open({ manageRoles: false });
    expect(await readAccess()).toEqual({ needsLogin: false });
  });

  test('is refused beside a key of the v2 API', async () => {
    const { options, open, readAccess } = await startEtcd();
    await fetch(`${options.endpoints[0]}/v2/keys/service/shop/leader?value=a`, { method: 'PUT' });
    await expect(open()).rejects.toMatchObject({ code: 'etcd-shared' });
    expect(await readAccess()).toEqual({ needsLogin: false });
  });

  test("adds no user to the operator's own access control", async () => {
    const { call, put, open, readAccess } = await startEtcd();
    await call('auth/user/add', { name: 'root', password: 'secret' });
    await call('auth/user/grant', { user: 'root', role: 'root' });
    await call('auth/enable');
    await put('/service/shop/leader');
    await expect(open()).rejects.toMatchObject({ code: 'etcd-shared' });
    expect(await readAccess()).toEqual({ needsLogin: true, users: ['root'] });
  });

  test('admits a second cluster and later keys, but stays off once an operator has turned it off', async () => {
    const { call, put, open } = await startEtcd();
    await open();
    await open({ prefix: '/understudy/second/' });
    await put('/service/shop/leader');
    await open();
    await call('auth/disable');
    await expect(open()).rejects.toMatchObject({ code: 'etcd-shared' });
  });

  test('is set up by a service, and not by a command that opens an existing cluster', async () => {
    const { options, open, readAccess } = await startEtcd();
    await open({ manageRoles: false });
    await (await EtcdStore.open(options, null))!.close();
    expect(await readAccess()).toEqual({ needsLogin: false });
    const [config, { signal }] = [{ etcd: options, etcdTls: null }, new AbortController()];
    await (await openStoreWithRetry(config, { kind: 'wait', reason: '' }, signal, () => undefined))!.close();
    expect(await readAccess()).toMatchObject({ needsLogin: true });
  });
});
