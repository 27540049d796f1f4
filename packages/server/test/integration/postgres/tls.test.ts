import { once } from 'node:events';
import { readFileSync, writeFileSync } from 'node:fs';
import { mkdir } from 'node:fs/promises';
import { connect } from 'node:net';
import { join } from 'node:path';
import { AGENT_ROLE, REPLICATION_ROLE, ROUTER_ROLE } from '@understudy/core/cluster';
import { installTlsFiles, type TlsFilePaths, withConnection } from '@understudy/postgres/client';
import { cloneServer } from '@understudy/postgres/datadir';
import { PostgresServer } from '@understudy/postgres/instance';
import { ProxyServer } from '@understudy/proxy';
import { connectAsRouterRole } from '@understudy/router';
import pg from 'pg';
import { afterAll, beforeAll, describe, expect, test } from 'vitest';
import {
  CREDENTIALS,
  createSandbox,
  type Sandbox,
  sql,
  startPrimary,
  type TestMember,
} from '../../../../../test/support/postgres-fixture.ts';
import { ManualTopology, testProxyOptions, topologyWithPrimary } from '../../../../../test/support/proxy-fixture.ts';
import { until } from '../../../../../test/support/wait.ts';
import {
  type CertificateWithKey,
  createCertificateAuthority,
  issueMachineCertificate,
} from '../../../src/certificates/authority.ts';

/** Sends a cancel request on a separate connection, as libpq does. */
async function cancel(client: pg.Client, port: number): Promise<void> {
  const { processID, secretKey } = client as unknown as { processID: number; secretKey: number };
  const request = Buffer.alloc(16);
  for (const [i, value] of [16, 80877102, processID, secretKey].entries()) request.writeInt32BE(value, i * 4);
  const socket = connect(port, '127.0.0.1');
  const closed = once(socket, 'close');
  socket.end(request);
  socket.resume();
  await closed;
}

// Replication between machines uses mutual TLS: both sides present a certificate from the cluster's authority.
describe('streaming with certificates', () => {
  let sandbox: Sandbox;
  let authority: CertificateWithKey;
  let primary: TestMember;
  let replica: TestMember;

  /** Creates a member whose machine certificate is signed by `issuer`. */
  async function memberWithTls(id: string, issuer: CertificateWithKey): Promise<TestMember> {
    const member = await sandbox.member(id);
    const sources = await certificateFiles(id, issuer);
    const tlsDirectory = join(member.spec.paths.memberDirectory, 'tls');
    await mkdir(member.spec.paths.memberDirectory, { recursive: true });
    await installTlsFiles(sandbox.account, sources, tlsDirectory);
    const spec = { ...member.spec, settings: { ...member.spec.settings, tlsDirectory } };
    return { ...member, spec, server: new PostgresServer(spec, exit => member.exits.push(exit)) };
  }

  async function certificateFiles(id: string, issuer: CertificateWithKey): Promise<TlsFilePaths> {
    const { cert, key } = await issueMachineCertificate(issuer, '127.0.0.1', Date.now());
    const at = (part: string): string => join(sandbox.directory, `${id}.${part}`);
    for (const [part, text] of Object.entries({ ca: issuer.cert, cert, key }))
      writeFileSync(at(part), text, { mode: 0o600 });
    return { ca: at('ca'), cert: at('cert'), key: at('key') };
  }

  async function startReplica(member: TestMember): Promise<void> {
    const source = { host: '127.0.0.1', port: primary.spec.settings.port };
    await cloneServer(member.spec, {
      source,
      systemId: await primary.server.systemId(),
      slotName: `slot_${member.id}`,
    });
    const upstream = { ...source, applicationName: `${member.id}_t1`, slotName: `slot_${member.id}` };
    await member.server.start({ role: 'replica', upstream });
    await member.server.waitUntilReady(20_000);
  }

  const isStreaming = async (member: TestMember): Promise<boolean> => {
    const seen = await member.server.observe(20_000);
    return seen.kind === 'replica' && seen.receiver?.streaming === true;
  };

  beforeAll(async () => {
    sandbox = await createSandbox('embedded');
    authority = await createCertificateAuthority('main', Date.now());
    primary = await memberWithTls('n1', authority);
    await startPrimary(primary);
    replica = await memberWithTls('n2', authority);
    await startReplica(replica);
  });
  afterAll(async () => {
    for (const member of [primary, replica]) await member?.server.fence();
    await sandbox?.close();
  });

  test('a machine of the cluster streams over TLS', async () => {
    await until('streaming', () => isStreaming(replica));
    expect(
      await sql(
        primary,
        'SELECT ssl, client_serial IS NOT NULL AS shown FROM pg_stat_ssl JOIN pg_stat_replication USING (pid)',
      ),
    ).toEqual([{ ssl: true, shown: true }]);
  });

  test('sslmode=require verifies the certificate if a root certificate is given, as in libpq', async () => {
    const connectWith = (rootCert: string | null): Promise<unknown> => {
      const tls = { mode: 'require', rootCert, cert: null, key: null } as const;
      const endpoint = { host: '127.0.0.1', port: primary.spec.settings.port, password: CREDENTIALS.superuser, tls };
      return withConnection({ ...endpoint, protocol: 'sql' }, { timeoutMs: 20_000 }, connection =>
        connection.query('SELECT'),
      );
    };
    const other = await certificateFiles('other', await createCertificateAuthority('other', Date.now()));
    await connectWith(null);
    await connectWith(join(sandbox.directory, 'n1.ca'));
    await expect(connectWith(other.ca)).rejects.toThrow(/certificate/);
  });

  test.each([
    ['without TLS', undefined, 'true'],
    ['with TLS and no certificate', { rejectUnauthorized: false }, 'true'],
    ['with TLS and no certificate, by way of a database', { rejectUnauthorized: false }, 'database'],
    ['with TLS and no certificate, for a query', { rejectUnauthorized: false }, undefined],
  ])('a stolen replication password alone gives no access: %s', async (_how, ssl, replication) => {
    const stolen = {
      host: '127.0.0.1',
      port: primary.spec.settings.port,
      user: 'understudy_replication',
      password: CREDENTIALS.replication,
    };
    const thief = new pg.Client({
      ...stolen,
      database: 'postgres',
      ssl,
      ...(replication ? { replication } : {}),
    } as pg.ClientConfig);
    thief.on('error', () => undefined);
    await expect(thief.connect()).rejects.toThrow(/pg_hba|certificate/);
  });

  test("on the Unix socket, the agent's account needs no password only for the agent and replication", async () => {
    const { paths, settings } = primary.spec;
    const endpoint = {
      host: paths.memberDirectory,
      port: settings.port,
      password: 'wrong',
    };
    const logIn = (user: string) =>
      withConnection({ ...endpoint, user }, { timeoutMs: 60_000 }, async () => 'admitted').catch(({ code }) => code);
    for (const user of [AGENT_ROLE, REPLICATION_ROLE]) expect(await logIn(user)).toBe('admitted');
    for (const user of [ROUTER_ROLE, 'postgres']) expect(await logIn(user)).toBe('authentication-failed');
  });

  test('a certificate from another cluster gives no access, even with the right password', async () => {
    const other = await certificateFiles('stranger', await createCertificateAuthority('other', Date.now()));
    const ssl = {
      rejectUnauthorized: false,
      cert: readFileSync(other.cert, 'utf8'),
      key: readFileSync(other.key, 'utf8'),
    };
    const foreignClient = new pg.Client({
      host: '127.0.0.1',
      port: primary.spec.settings.port,
      user: 'understudy_replication',
      password: CREDENTIALS.replication,
      ssl,
      replication: 'true',
    } as pg.ClientConfig);
    foreignClient.on('error', () => undefined);
    await expect(foreignClient.connect()).rejects.toThrow();
  });

  test('a router connects to the servers over TLS, and also sends cancel requests over TLS', async () => {
    const { cert, key } = await issueMachineCertificate(authority, '127.0.0.1', Date.now());
    const topology = new ManualTopology(topologyWithPrimary(1, primary, [replica]));
    const proxy = new ProxyServer(testProxyOptions({ serverTls: { ca: authority.cert, cert, key } }), topology);
    const { port } = await proxy.start();
    const client = new pg.Client({
      host: '127.0.0.1',
      port,
      user: 'postgres',
      password: CREDENTIALS.superuser,
      database: 'postgres',
    });
    await client.connect();
    try {
      const { rows } = await client.query(
        '/* understudy:primary */ select ssl from pg_stat_ssl where pid = pg_backend_pid()',
      );
      expect(rows).toEqual([{ ssl: true }]);
      const routers =
        "select bool_and(ssl) as ssl from pg_stat_ssl join pg_stat_activity using (pid) where application_name like 'understudy router%'";
      expect(await sql(primary, routers)).toEqual([{ ssl: true }]);
      const sleeping = client.query('/* understudy:primary */ select pg_sleep(60)');
      const slept = sleeping.then(
        () => 'to the end',
        (error: { code?: string }) => error.code,
      );
      await until(
        'the statement runs',
        async () =>
          (
            await sql(
              primary,
              "select count(*)::int as n from pg_stat_activity where query like '%pg_sleep(60)%' and wait_event = 'PgSleep'",
            )
          )[0]?.['n'] === 1,
      );
      await cancel(client, port);
      expect(await slept).toBe('57014');
    } finally {
      await client.end();
      await proxy.stop();
    }
  });

  test('a router rejects a server whose certificate is from another authority', async () => {
    const other = await createCertificateAuthority('other', Date.now());
    const { cert, key } = await issueMachineCertificate(other, '127.0.0.1', Date.now());
    const options = testProxyOptions({ serverTls: { ca: other.cert, cert, key } });
    await expect(connectAsRouterRole({ host: '127.0.0.1', port: primary.spec.settings.port }, options)).rejects.toThrow(
      /certificate|verify/,
    );
  });

  test('a renewed certificate is picked up without a restart', async () => {
    const serial = async (): Promise<unknown> =>
      (
        await sql(primary, 'SELECT client_serial::text AS serial FROM pg_stat_ssl JOIN pg_stat_replication USING (pid)')
      )[0]?.['serial'];
    const [before, pidBefore] = [await serial(), primary.server.pid];
    for (const member of [replica, primary]) {
      const changed = await installTlsFiles(
        sandbox.account,
        await certificateFiles(member.id, authority),
        member.spec.settings.tlsDirectory!,
      );
      expect(changed).toBe(true);
      member.server.reload();
    }
    await sql(primary, 'SELECT pg_terminate_backend(pid) FROM pg_stat_replication');
    await until(
      'streaming with the new certificate',
      async () => (await isStreaming(replica)) && ![before, undefined].includes((await serial()) as string),
    );
    expect(primary.server.pid).toBe(pidBefore);
  });
});
