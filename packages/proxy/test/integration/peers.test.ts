import { once } from 'node:events';
import { connect } from 'node:net';
import type { ProxyOptions } from '@understudy/proxy/options';
import { encodeCancelRequest } from '@understudy/wire';
import type pg from 'pg';
import { afterAll, beforeAll, describe, expect, test } from 'vitest';
import { freePort } from '../../../../test/support/free-port.ts';
import { CREDENTIALS, sql } from '../../../../test/support/postgres-fixture.ts';
import {
  connectClient,
  type ProxyFixture,
  startExtraProxy,
  startProxyFixture,
  testProxyOptions,
} from '../../../../test/support/proxy-fixture.ts';
import { until } from '../../../../test/support/wait.ts';
import { createCertificateAuthority, issueMachineCertificate } from '../../../server/src/certificates/authority.ts';
import { MAX_PENDING_REQUESTS } from '../../src/peers/peer-protocol.ts';
import { ProxyPeers } from '../../src/peers/proxy-peers.ts';
import { ProxyServer } from '../../src/proxy-server.ts';
import { createSingleWorkerContext } from '../../src/workers/worker-context.ts';

/** The only peer is gone. */
const HAS_PEERS = { peers: ['127.0.0.1:1'] };

describe('G10: two proxies behind one load balancer', () => {
  let first: ProxyFixture;
  let second: ProxyFixture;
  const keyOf = (client: pg.Client): { processID: number; secretKey: number } => client as never;

  beforeAll(async () => {
    first = await startProxyFixture(0, HAS_PEERS);
    await sql(first.primary, "CREATE TABLE t (i int); CREATE ROLE other LOGIN PASSWORD 'secret'");
    // The list has a proxy that is gone, and the proxy itself.
    const port = await freePort();
    second = await startExtraProxy(first, {
      port,
      peers: [`127.0.0.1:${await freePort()}`, '127.0.0.1', `localhost:${first.port}`],
    });
  });
  afterAll(() => first.close());

  async function startWrite(
    proxy = first,
    config: object = {},
  ): Promise<{ client: pg.Client; outcome: Promise<unknown> }> {
    const [client, observer] = [await connectClient(proxy, config), await connectClient(first)];
    const outcome = client.query('INSERT INTO t SELECT 1 FROM pg_sleep(600)').catch(({ code }) => code);
    const isSleeping = "SELECT FROM pg_stat_activity WHERE wait_event = 'PgSleep'";
    await until('the write is running', async () => (await observer.query(isSleeping)).rowCount);
    return { client, outcome };
  }

  async function sendCancel(processId: number, secretKey: number): Promise<void> {
    const secret = Buffer.alloc(4);
    secret.writeInt32BE(secretKey);
    const socket = connect(second.port, '127.0.0.1').resume();
    socket.write(encodeCancelRequest({ processId, secret }));
    await once(socket, 'close');
  }

  function createPeers(change: Partial<ProxyOptions>): { peers: ProxyPeers; warnings: string[] } {
    const warnings: string[] = [];
    const options = testProxyOptions({ discoveredPeers: [{ host: '127.0.0.1', port: first.port }], ...change });
    return { peers: new ProxyPeers(options, createSingleWorkerContext(), message => warnings.push(message)), warnings };
  }

  test('trap 22: a cancel request is passed on, and needs the right secret there too', async () => {
    const { client, outcome } = await startWrite();
    const { processID, secretKey } = keyOf(client);
    await sendCancel(processID, secretKey ^ 1);
    expect(first.proxy.stats().cancels).toBe(0);
    await sendCancel(processID, secretKey);
    expect(await outcome).toBe('57014');
  });

  test('a cancel request reaches a replication connection', async () => {
    const { client, outcome } = await startWrite(first, { replication: 'database' });
    await sendCancel(keyOf(client).processID, keyOf(client).secretKey);
    expect(await outcome).toBe('57014');
  });

  test('a cancel request reaches the last clients of a stopping proxy', async () => {
    const stopping = await startExtraProxy(first, { peers: [`127.0.0.1:${second.port}`] });
    const { client, outcome } = await startWrite(stopping);
    const drained = stopping.proxy.drain(3_600_000);
    await until('the stopping proxy has connected to its peer', async () => {
      await sendCancel(keyOf(client).processID, keyOf(client).secretKey);
      return stopping.proxy.stats().cancels || null;
    });
    expect(await outcome).toBe('57014');
    await drained;
  });

  test('a signal by process ID is passed on if the caller has the right', async () => {
    const { client, outcome } = await startWrite();
    const cancel = `SELECT pg_cancel_backend(${keyOf(client).processID}) AS done`;
    const other = await connectClient(second, { user: 'other', password: 'secret' });
    await expect(other.query(cancel)).rejects.toMatchObject({ code: '42501' });
    expect((await (await connectClient(second)).query(cancel)).rows).toEqual([{ done: true }]);
    expect(await outcome).toBe('57014');
  });

  test("G16: a peer needs the router's password, of any generation that the other proxy knows", async () => {
    const client = await connectClient(first);
    const request = { kind: 'signal', processId: keyOf(client).processID, signal: null } as const;
    const { router } = testProxyOptions({});
    const { peers, warnings } = createPeers({ router: { ...router, password: 'next' } });
    expect(await peers.ask({ ...request, signal: 'terminate' })).toBeNull();
    expect(warnings).toHaveLength(1);
    await client.query('SELECT');
    const rotating = { ...router, password: CREDENTIALS.router, otherPasswords: ['next'] };
    // A proxy on the load balancer's machine sends no PROXY header.
    await first.proxy.reload(testProxyOptions({ ...HAS_PEERS, router: rotating, trustedProxies: ['127.0.0.1'] }));
    expect(await peers.ask(request)).toBe('postgres');
    await first.proxy.reload(testProxyOptions(HAS_PEERS));
    peers.stop();
  });

  /** Starts a proxy. `admits` says whether it answers a peer with the given options. */
  async function startEntrance(change: Partial<ProxyOptions>) {
    const lines: string[] = [];
    const proxy = new ProxyServer(testProxyOptions(change), first.topology, undefined, undefined, line =>
      lines.push(line),
    );
    const address = await proxy.start();
    first.extraProxies.push(proxy);
    const admits = async (own: Partial<ProxyOptions>): Promise<boolean> => {
      const { peers, warnings } = createPeers({ discoveredPeers: [address], ...own });
      await peers.ask({ kind: 'signal', processId: 1, signal: null });
      peers.stop();
      return warnings.length === 0;
    };
    return { proxy, lines, admits };
  }

  test('G16: a proxy without peers admits none', async () => {
    const { lines, admits } = await startEntrance({});
    expect(await admits({})).toBe(false);
    expect(lines).toEqual([expect.stringMatching(/login failed: .*has no peers/)]);
  });

  test("G16: a peer's wrong key is logged, counted and throttled like a failed login", async () => {
    const { proxy, lines, admits } = await startEntrance(HAS_PEERS);
    const guess = () => admits({ router: { ...testProxyOptions({}).router, password: 'wrong' } });
    expect(await guess()).toBe(false);
    expect(await until('the line', () => lines[0] ?? null)).toMatch(/login failed: address=127.0.0.1 code=28P01/);
    expect(proxy.stats().refusedLogins).toBe(1);
    await until('even the right key is refused', async () => {
      await Promise.all(Array.from({ length: 30 }, guess));
      return (await admits({})) ? null : true;
    });
  });

  test('G16: a peer needs a certificate if clients do', async () => {
    const issue = async () => {
      const authority = await createCertificateAuthority('test', Date.now());
      const pair = await issueMachineCertificate(authority, '127.0.0.1', Date.now());
      return { ...pair, ca: authority.cert, clientCa: null, required: true };
    };
    const [own, client, machine, stranger] = [await issue(), await issue(), await issue(), await issue()];
    const { admits } = await startEntrance({ ...HAS_PEERS, tls: { ...own, clientCa: client.ca }, serverTls: machine });
    const results = [{ tls: own }, { tls: client }, { serverTls: machine }, { tls: stranger }, {}].map(admits);
    expect(await Promise.all(results)).toEqual([true, true, true, false, false]);
  });

  test('the requests that wait for one peer are limited, with one warning', async () => {
    const client = await connectClient(first);
    const { peers, warnings } = createPeers({});
    const request = { kind: 'signal', processId: keyOf(client).processID, signal: null } as const;
    const roles = await Promise.all(Array.from({ length: MAX_PENDING_REQUESTS + 5 }, () => peers.ask(request)));
    expect(roles.filter(role => role === null)).toHaveLength(5);
    expect(warnings).toEqual([expect.stringMatching(/\d: too many requests are waiting; .* for other workers/)]);
    peers.stop();
  });
});
