import { once } from 'node:events';
import { readFileSync } from 'node:fs';
import { connect, type Socket } from 'node:net';
import { connect as connectTls } from 'node:tls';
import { ProxyServer } from '@understudy/proxy';
import {
  backend,
  encodeCancelRequest,
  encodeStartupMessage,
  frontend,
  SCRAM_SHA_256,
  ScramClient,
  SSL_REQUEST,
} from '@understudy/wire';
import { afterAll, beforeAll, expect, onTestFinished, test } from 'vitest';
import { tryQuery } from '../../../../test/support/logins.ts';
import { sql } from '../../../../test/support/postgres-fixture.ts';
import {
  ManualTopology,
  type RunningCluster,
  startTestCluster,
  testProxyOptions,
  topologyWithPrimary,
} from '../../../../test/support/proxy-fixture.ts';
import { byTier } from '../../../../test/support/tier.ts';
import { WireClient } from '../../../../test/support/wire-client.ts';
import { createCertificateAuthority, issueRouterCertificate } from '../../../server/src/certificates/authority.ts';
import { MIN_PENDING_SOCKETS } from '../../src/auth/pending-sockets.ts';

const isLinux = process.platform === 'linux';
const LOGINS = byTier({ quick: 200, full: 2000 });
const POLL = { timeout: 60_000 };
const NEVER_MS = 3_600_000;
let cluster: RunningCluster;

beforeAll(async () => {
  cluster = await startTestCluster(0);
  await sql(
    cluster.primary,
    `SET scram_iterations = 1; CREATE ROLE app LOGIN REPLICATION PASSWORD 'pw'; CREATE ROLE locked PASSWORD 'pw';
    CREATE ROLE limited LOGIN PASSWORD 'pw' CONNECTION LIMIT 0; CREATE ROLE guessed LOGIN PASSWORD 'other'`,
  );
});
afterAll(() => cluster?.sandbox.close());

async function startProxy(maxClients: number) {
  const issued = await issueRouterCertificate(
    await createCertificateAuthority('test', Date.now()),
    ['localhost'],
    Date.now(),
  );
  const options = testProxyOptions({
    maxClients,
    poolSize: 1,
    loginTimeoutMs: NEVER_MS,
    tls: { ...issued, clientCa: null, required: false },
  });
  const lines: string[] = [];
  const topology = new ManualTopology(topologyWithPrimary(1, cluster.primary, []));
  const proxy = new ProxyServer(options, topology, undefined, undefined, line => lines.push(line));
  const { port } = await proxy.start();
  const sockets: Socket[] = [];
  onTestFinished(() => {
    for (const socket of sockets) socket.destroy();
    return proxy.stop();
  });
  /** The client does not close its side when the proxy does. */
  const open = async (hasTls: boolean, localAddress = '127.0.0.1'): Promise<Socket> => {
    const socket = connect({ host: '127.0.0.1', port, localAddress, allowHalfOpen: true, noDelay: true });
    sockets.push(socket.on('error', () => undefined));
    await once(socket, 'connect');
    if (!hasTls) return socket;
    socket.write(SSL_REQUEST);
    await once(socket, 'data');
    const secure = connectTls({ socket, rejectUnauthorized: false }).on('error', () => undefined);
    await once(secure, 'secureConnect');
    return secure;
  };
  return { proxy, options, port, lines, open };
}

/** Counts the sockets on this local port that a process holds. The others have no inode. */
const countSockets = (port: number): number =>
  readFileSync('/proc/net/tcp', 'utf8')
    .split('\n')
    .map(line => line.trim().split(/\s+/))
    .filter(fields => Number.parseInt(fields[1]?.split(':')[1] ?? '', 16) === port && fields[9] !== '0').length;

type Stage = (socket: Socket) => Promise<unknown>;

const startup = (change: Record<string, string> = {}): Buffer =>
  encodeStartupMessage(new Map(Object.entries({ user: 'app', database: 'postgres', ...change })));
const send =
  (...parts: Buffer[]): Stage =>
  async socket =>
    socket.resume().write(Buffer.concat(parts));
/** Sends the startup message and so many of the two SCRAM messages. */
const scram =
  (messages: 0 | 1 | 2, change?: Record<string, string>): Stage =>
  async socket => {
    const client = new WireClient(socket);
    const exchange = new ScramClient({ kind: 'password', password: 'pw' }, 'nonce');
    client.send(startup(change));
    if ((await client.next()).type === 'E' || messages === 0) return;
    client.send(frontend.encodeSaslInitialResponse(SCRAM_SHA_256, exchange.clientFirstMessage()));
    const challenge = backend.readAuthentication((await client.next()).frame);
    if (messages === 2 && challenge.kind === 'saslContinue')
      client.send(frontend.encodeSaslResponse(exchange.respond(challenge.data)));
  };

const REFUSED: readonly Stage[] = [
  send(Buffer.from('GET / HTTP/1.0\r\n')),
  send(Buffer.from([0, 0, 0, 9, 0, 2, 0, 0, 0])),
  send(SSL_REQUEST, startup()),
  send(encodeCancelRequest({ processId: 1, secret: Buffer.alloc(4) })),
  send(startup({ user: '' })),
  send(startup({ user: 'understudy_router' })),
  send(startup(), frontend.encodeQuery('SELECT')),
  ...['unknown', 'guessed', 'locked', 'limited'].map(user => scram(2, { user })),
  scram(2, { database: 'nowhere' }),
  scram(2, { database: 'nowhere', replication: 'database' }),
  scram(2, { work_mem: 'much' }),
  scram(2, { 'understudy.consistency': 'none' }),
];
const UNFINISHED: readonly Stage[] = [
  send(),
  send(SSL_REQUEST),
  send(startup().subarray(0, 9)),
  send(startup()),
  scram(0),
  scram(1),
];
const ABANDONED = [...UNFINISHED, scram(2), scram(2, { replication: 'true' })];

test.runIf(isLinux)(
  `${LOGINS} logins that fail or stop leave no socket and no server connection`,
  async () => {
    const { proxy, options, port, open } = await startProxy(1000);
    const count = async () => {
      // The pool has its one connection after this, and the catalog's connection is in use.
      expect(await tryQuery({ port, user: 'app' })).toBe('admitted');
      const backends = await sql(
        cluster.primary,
        "SELECT usename, datname FROM pg_stat_activity WHERE usename <> 'postgres' AND usename <> 'understudy_agent' ORDER BY 1, 2",
      );
      return {
        sockets: countSockets(port),
        clients: proxy.stats().clients,
        backends: backends.map(row => Object.values(row).join(' ')),
      };
    };
    const backends = [
      'app postgres',
      'understudy_router postgres',
      ...Array(2).fill('understudy_router understudy_agent'),
    ];
    const expectIdle = () => expect.poll(count, POLL).toEqual({ sockets: 1, clients: 0, backends });
    await expectIdle();

    const closedByProxy = (socket: Socket) => new Promise(resolve => socket.on('end', resolve).on('close', resolve));
    const attempts: readonly Stage[] = [
      ...REFUSED.map(
        (stage): Stage =>
          socket =>
            Promise.all([closedByProxy(socket), stage(socket)]).then(() => socket.write('more')),
      ),
      ...ABANDONED.map(
        (stage): Stage =>
          socket =>
            stage(socket).then(() => socket.destroySoon()),
      ),
    ];
    const withAndWithoutTls = (stages: readonly Stage[]) =>
      stages.flatMap(stage => [false, true].map(hasTls => open(hasTls).then(stage)));
    for (let done = 0; done < LOGINS; done += attempts.length * 2) await Promise.all(withAndWithoutTls(attempts));
    await expectIdle();

    // Only these depend on the timeout, which may strike at an earlier stage on a slow machine.
    await proxy.reload({ ...options, loginTimeoutMs: 500 });
    void Promise.allSettled(withAndWithoutTls(UNFINISHED));
    await closedByProxy((await open(false)).resume());
    await proxy.reload(options);
    await expectIdle();
  },
  600_000,
);

test.runIf(isLinux)("one address's silent connections do not push out the login of another", async () => {
  const { port, open } = await startProxy(5);
  const slow = new WireClient(await open(false, '127.0.0.2'));
  for (let i = 0; i < MIN_PENDING_SOCKETS + 20; i++) await open(false).then(scram(0));
  await expect.poll(() => countSockets(port), POLL).toBe(1 + MIN_PENDING_SOCKETS);
  slow.send(startup());
  await slow.authenticate('pw');
});

test('refusals of the proxy and of the server are logged', async () => {
  const { port, lines } = await startProxy(5);
  for (const user of ['guessed', 'app', 'locked']) await tryQuery({ port, user });
  expect(lines.map(line => line.replace(/^\S+ login failed: address=127.0.0.1 /, ''))).toEqual([
    `code=28P01 role="guessed" database="postgres" reason="password authentication failed for user 'guessed'"`,
    `code=28000 role="locked" database="postgres" reason="role 'locked' is not permitted to log in"`,
  ]);
});

test('a client that TLS turns away for lack of a certificate is logged', async () => {
  const { proxy, options, lines, open } = await startProxy(5);
  await proxy.reload({ ...options, tls: { ...options.tls!, clientCa: options.tls!.cert } });
  await open(true);
  await expect.poll(() => lines, POLL).toEqual([expect.stringMatching(/address=127.0.0.1 code=08P01 .*TLS handshake/)]);
});
