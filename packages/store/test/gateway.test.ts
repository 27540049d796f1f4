// The gateway against imitations of etcd's nodes, for answers that the tests' version of etcd does not give.

import { once } from 'node:events';
import { createServer } from 'node:http';
import type { AddressInfo } from 'node:net';
import { expect, onTestFinished, test } from 'vitest';
import { EtcdGateway } from '../src/etcd/gateway.ts';

/** Returns the body of the answer, which has a `code` if it is an error, or null to give none. */
type Answerer = (path: string, token: string | undefined) => object | null;

async function startNode(answer: Answerer): Promise<{ url: string; paths: string[] }> {
  const paths: string[] = [];
  const server = createServer((request, response) => {
    paths.push(request.url!.slice('/v3/'.length));
    const body = answer(paths.at(-1)!, request.headers.authorization);
    if (body !== null) response.writeHead('code' in body ? 400 : 200).end(JSON.stringify(body));
  });
  await once(server.listen(0, '127.0.0.1'), 'listening');
  onTestFinished(() => server.close().closeAllConnections());
  return { url: `http://127.0.0.1:${(server.address() as AddressInfo).port}`, paths };
}

/** No attempt times out during a test. */
function connect(nodes: readonly { url: string }[], login: { user: string; password: string } | null = null) {
  const gateway = new EtcdGateway(
    {
      endpoints: nodes.map(({ url }) => url),
      tls: null,
      login,
      attemptTimeoutMs: 3_600_000,
    },
    'probe',
  );
  onTestFinished(() => gateway.close());
  return gateway;
}

const LEARNER = { code: 9, message: 'etcdserver: rpc not supported for learner' };

test.each(['call', 'read'] as const)(
  "G18: a %s goes on after a learner's refusal, but not after another",
  async method => {
    const [learner, voter] = [await startNode(() => LEARNER), await startNode(() => ({ count: 1 }))];
    expect(await connect([learner, voter])[method]('kv/range', {})).toEqual({ count: 1 });
    const refuser = await startNode(() => ({ code: 9, message: 'etcdserver: authentication is not enabled' }));
    // A read also asks the next node if the first is slow, so that node must not answer.
    const silent = await startNode(() => null);
    await expect(connect([refuser, silent])[method]('kv/range', {})).rejects.toMatchObject({ kind: 'refused' });
  },
);

test('G14: a node that has forgotten the token is not down, and neither is a learner', async () => {
  let [validToken, logins] = ['', 0];
  const learner = await startNode(() => LEARNER);
  const first = await startNode(() => ({
    members: [restarted, learner].map(({ url }) => ({ name: url, clientURLs: [url] })),
  }));
  const restarted = await startNode((path, token) => {
    if (path === 'auth/authenticate') return { token: (validToken = `token${++logins}`) };
    return token === validToken ? { leader: '1' } : { code: 16, message: 'etcdserver: invalid auth token' };
  });
  const gateway = connect([first, restarted, learner], { user: 'member', password: 'secret' });
  expect(await gateway.checkNodes()).toEqual(new Map());
  validToken = '';
  expect(await gateway.checkNodes()).toEqual(new Map());
  expect(logins).toBe(2);
});

test('G20: a read does not wait for silent nodes, and the next one begins with the node that answered', async () => {
  const nodes = [await startNode(() => null), await startNode(() => null), await startNode(() => ({ count: 1 }))];
  const gateway = connect(nodes);
  expect(await gateway.read('kv/range', {})).toEqual({ count: 1 });
  expect(await gateway.call('kv/put', {})).toEqual({ count: 1 });
  expect(nodes.map(({ paths }) => paths.includes('kv/put'))).toEqual([false, false, true]);
});

test('G20: a write and a stream leave a silent node once another node answers', async () => {
  const gateway = connect([await startNode(() => null), await startNode(() => ({ count: 1 }))]);
  const ended = Promise.withResolvers<Error>();
  await gateway.stream('watch', {}, { onLine: () => undefined, onEnd: ended.resolve });
  expect(await gateway.call('kv/put', {})).toEqual({ count: 1 });
  expect((await ended.promise).message).toContain('does not answer');
}, 10_000);

test('G20: a write that was lost with the leader is sent again, but not one that is only slow', async () => {
  let [probes, puts] = [0, 0];
  const probesAtPuts: number[] = [];
  const follower = await startNode(path => {
    const header = { raft_term: path === 'kv/range' && ++probes < 8 ? '2' : '3' };
    if (path === 'kv/put') probesAtPuts.push(probes);
    return path === 'kv/put' && ++puts === 1 ? null : { header };
  });
  const gateway = connect([follower]);
  await gateway.read('kv/range', {});
  await gateway.call('kv/put', {});
  expect(probesAtPuts).toEqual([1, 8]);
}, 10_000);

test('G20: while a node is silent, a read asks again those that had no leader', async () => {
  let requests = 0;
  const electing = await startNode(() =>
    ++requests < 3 ? { code: 14, message: 'etcdserver: no leader' } : { count: 1 },
  );
  expect(await connect([await startNode(() => null), electing]).read('kv/range', {})).toEqual({ count: 1 });
}, 10_000);

test('a read that no node can answer fails with the explanation of a node', async () => {
  const leaderless = await startNode(() => ({ code: 14, message: 'etcdserver: no leader' }));
  await expect(connect([leaderless, { url: 'http://127.0.0.1:1' }]).read('kv/range', {})).rejects.toThrow('no leader');
});
