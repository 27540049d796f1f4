import { execFile } from 'node:child_process';
import { once } from 'node:events';
import { mkdtemp, rm, writeFile } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { connect as connectTls, type TLSSocket } from 'node:tls';
import { promisify } from 'node:util';
import { encodeCancelRequest, encodeStartupMessage, readErrorFields } from '@understudy/wire';
import { afterAll, beforeAll, describe, expect, test } from 'vitest';
import { CREDENTIALS } from '../../../../test/support/postgres-fixture.ts';
import { connectClient, type ProxyFixture, startProxyFixture } from '../../../../test/support/proxy-fixture.ts';
import { has } from '../../../../test/support/requirements.ts';
import { WireClient } from '../../../../test/support/wire-client.ts';
import {
  type CertificateWithKey,
  createCertificateAuthority,
  issueRouterCertificate,
} from '../../../server/src/certificates/authority.ts';
import { ClientTls } from '../../src/auth/client-tls.ts';

const run = promisify(execFile);
const PLAIN = { clientCa: null, required: false };

function closed(socket: TLSSocket): Promise<void> {
  socket.on('error', () => undefined);
  return new Promise(resolve => {
    socket.once('close', () => resolve());
  });
}

describe('TLS at the proxy', () => {
  let fixture: ProxyFixture;
  let authority: CertificateWithKey;
  let directory: string;

  beforeAll(async () => {
    authority = await createCertificateAuthority('test', Date.now());
    const issued = await issueRouterCertificate(authority, ['localhost', '127.0.0.1'], Date.now());
    fixture = await startProxyFixture(1, { tls: { ...issued, ...PLAIN } });
    directory = await mkdtemp(join(tmpdir(), 'understudy-tls-'));
    await writeFile(join(directory, 'ca.crt'), authority.cert);
  });

  afterAll(async () => {
    await fixture?.close();
    await rm(directory, { recursive: true, force: true });
  });

  test('a client that verifies the certificate connects with channel binding', async () => {
    const config = { host: 'localhost', ssl: { ca: authority.cert }, enableChannelBinding: true } as Parameters<
      typeof connectClient
    >[1];
    const c = await connectClient(fixture, config);
    expect((await c.query('SELECT 1 AS one')).rows).toEqual([{ one: 1 }]);
  });

  test('a client that trusts a different authority cannot connect', async () => {
    await expect(connectClient(fixture, { host: 'localhost', ssl: true })).rejects.toThrow(/self.signed|certificate/);
  });

  test('a client without TLS can connect too', async () => {
    const c = await connectClient(fixture);
    expect((await c.query('SELECT 1 AS one')).rows).toEqual([{ one: 1 }]);
  });

  test('TLS 1.1 is refused', async () => {
    const old = connectTls({
      host: '127.0.0.1',
      port: fixture.port,
      ca: authority.cert,
      ALPNProtocols: ['postgresql'],
      minVersion: 'TLSv1.1',
      maxVersion: 'TLSv1.1',
      ciphers: 'DEFAULT@SECLEVEL=0',
    });
    await expect(once(old, 'secureConnect')).rejects.toThrow();
  });

  test.each(['TLSv1.2', 'TLSv1.3'] as const)('trap 37: direct %s requires ALPN', async version => {
    const versions = { minVersion: version, maxVersion: version };
    const named = connectTls({
      host: 'localhost',
      port: fixture.port,
      ca: authority.cert,
      ALPNProtocols: ['postgresql'],
      ...versions,
    });
    await once(named, 'secureConnect');
    expect(named.getProtocol()).toBe(version);
    named.write(encodeStartupMessage(new Map([['user', 'postgres']])));
    expect((await once(named, 'data'))[0][0]).toBe(0x52);
    named.destroy();
    const unnamed = connectTls({ host: 'localhost', port: fixture.port, ca: authority.cert, ...versions });
    await closed(unnamed);
    const other = connectTls({
      host: 'localhost',
      port: fixture.port,
      ca: authority.cert,
      ALPNProtocols: ['http/1.1'],
      ...versions,
    });
    await closed(other);
  });

  test('large results go through TLS', async () => {
    const c = await connectClient(fixture, { host: 'localhost', ssl: { ca: authority.cert } });
    const { rows } = await c.query("SELECT repeat('x', 1000) AS t FROM generate_series(1, 20000)");
    expect(rows).toHaveLength(20_000);
    expect(rows.every(row => row.t.length === 1000)).toBe(true);
  });

  describe.runIf(has('psql'))('psql', () => {
    const psql = (host: string, more: string): Promise<{ stdout: string }> =>
      run(
        'psql',
        ['-At', `host=${host} port=${fixture.port} user=postgres dbname=postgres ${more}`, '-c', 'SELECT 1'],
        {
          env: { ...process.env, PGPASSWORD: CREDENTIALS.superuser },
        },
      );

    test('sslmode=verify-full with the authority of the cluster, channel binding required', async () => {
      const file = join(directory, 'ca.crt');
      for (const host of ['localhost', '127.0.0.1'])
        expect((await psql(host, `sslmode=verify-full sslrootcert=${file} channel_binding=require`)).stdout).toBe(
          '1\n',
        );
    });

    test('verify-full refuses another name and another authority', async () => {
      const other = join(directory, 'other.crt');
      await writeFile(other, (await createCertificateAuthority('other', Date.now())).cert);
      await expect(psql('localhost', `sslmode=verify-full sslrootcert=${other}`)).rejects.toThrow(
        /certificate verify failed/,
      );
      const elsewhere = `hostaddr=127.0.0.1 sslmode=verify-full sslrootcert=${join(directory, 'ca.crt')}`;
      await expect(psql('elsewhere.example', elsewhere)).rejects.toThrow(/does not match host name/);
    });
  });
});

describe('mutual TLS at the proxy', () => {
  let fixture: ProxyFixture;
  let authority: CertificateWithKey;

  beforeAll(async () => {
    authority = await createCertificateAuthority('test', Date.now());
    const issued = await issueRouterCertificate(authority, ['localhost'], Date.now());
    fixture = await startProxyFixture(0, { tls: { ...issued, clientCa: authority.cert, required: false } });
  });

  afterAll(() => fixture?.close());

  test('a certificate from the authority lets a client proceed to password authentication', async () => {
    const issued = await issueRouterCertificate(authority, ['ann'], Date.now());
    const c = await connectClient(fixture, { host: 'localhost', ssl: { ca: authority.cert, ...issued } });
    expect((await c.query('SELECT 1 AS one')).rows).toEqual([{ one: 1 }]);
    await expect(
      connectClient(fixture, { host: 'localhost', password: 'wrong', ssl: { ca: authority.cert, ...issued } }),
    ).rejects.toMatchObject({
      code: '28P01',
    });
  });

  test('a client with no certificate, or one from another authority, is rejected', async () => {
    const foreign = await issueRouterCertificate(
      await createCertificateAuthority('other', Date.now()),
      ['ann'],
      Date.now(),
    );
    await expect(connectClient(fixture, { host: 'localhost', ssl: { ca: authority.cert } })).rejects.toThrow();
    await expect(
      connectClient(fixture, { host: 'localhost', ssl: { ca: authority.cert, ...foreign } }),
    ).rejects.toThrow();
  });

  test('a connection without TLS may only send a cancel request', async () => {
    const c = await WireClient.raw(fixture.port);
    c.send(encodeStartupMessage(new Map([['user', 'postgres']])));
    const { type, frame } = await c.next();
    expect([type, readErrorFields(frame).code]).toEqual(['E', '28000']);
    const canceller = await WireClient.raw(fixture.port);
    canceller.send(encodeCancelRequest({ processId: 1, secret: Buffer.alloc(4) }));
    await expect(canceller.next()).rejects.toThrow('closed');
  });
});

test('a key that does not match the certificate is detected immediately', async () => {
  const authority = await createCertificateAuthority('test', Date.now());
  const [one, other] = [
    await issueRouterCertificate(authority, ['a'], Date.now()),
    await issueRouterCertificate(authority, ['b'], Date.now()),
  ];
  await expect(ClientTls.create({ cert: one.cert, key: other.key, ...PLAIN })).rejects.toThrow(/key values mismatch/);
});
