import { afterAll, beforeAll, describe, expect, test } from 'vitest';
import {
  connectClient,
  lastRoute,
  type ProxyFixture,
  startProxyFixture,
  testProxyOptions,
} from '../../../../test/support/proxy-fixture.ts';
import { until } from '../../../../test/support/wait.ts';
import { createCertificateAuthority, issueRouterCertificate } from '../../../server/src/certificates/authority.ts';
import type { ClientTlsOptions } from '../../src/auth/client-tls.ts';

describe('reloading the options of a running proxy', () => {
  let fixture: ProxyFixture;
  let first: ClientTlsOptions;
  let authority: { readonly cert: string };

  async function createTlsMaterial(): Promise<{ authority: { readonly cert: string }; tls: ClientTlsOptions }> {
    const issuer = await createCertificateAuthority('test', Date.now());
    return {
      authority: issuer,
      tls: { ...(await issueRouterCertificate(issuer, ['localhost'], Date.now())), clientCa: null, required: false },
    };
  }

  beforeAll(async () => {
    ({ authority, tls: first } = await createTlsMaterial());
    fixture = await startProxyFixture(1, { tls: first });
  });

  afterAll(() => fixture?.close());

  const tlsClientConfig = (ca: string): Parameters<typeof connectClient>[1] => ({ host: 'localhost', ssl: { ca } });

  test('new clients get the new certificate, and existing clients continue, even in the middle of a transaction', async () => {
    const c = await connectClient(fixture, tlsClientConfig(authority.cert));
    await c.query('BEGIN');
    await c.query('CREATE TABLE kept (i int)');
    const next = await createTlsMaterial();
    await fixture.proxy.reload(testProxyOptions({ tls: next.tls }));
    await c.query('INSERT INTO kept VALUES (1)');
    await c.query('COMMIT');
    const d = await connectClient(fixture, tlsClientConfig(next.authority.cert));
    expect((await d.query('SELECT i FROM kept')).rows).toEqual([{ i: 1 }]);
    await expect(connectClient(fixture, tlsClientConfig(authority.cert))).rejects.toThrow(/certificate|signature/);
    await fixture.proxy.reload(testProxyOptions({ tls: first }));
  });

  test('an invalid certificate changes nothing', async () => {
    await expect(
      fixture.proxy.reload(testProxyOptions({ tls: { ...first, cert: 'none' }, maxClients: 1 })),
    ).rejects.toThrow();
    await Promise.all([
      connectClient(fixture, tlsClientConfig(authority.cert)),
      connectClient(fixture, tlsClientConfig(authority.cert)),
    ]);
  });

  test('function lists also apply to statements that were already classified', async () => {
    const c = await connectClient(fixture);
    await c.query(
      'CREATE FUNCTION made_of_strings() RETURNS int LANGUAGE plpgsql AS $$ DECLARE n int; BEGIN EXECUTE concat($a$SELECT $a$, 1) INTO n; RETURN n; END $$',
    );
    const route = async (): Promise<string> => {
      await c.query('SELECT made_of_strings()');
      return lastRoute(c);
    };
    await until('the primary runs the statement', async () => (await route()).startsWith('n1'));
    await fixture.proxy.reload(testProxyOptions({ tls: first, allowFunctions: ['made_of_strings'] }));
    expect(await route()).toMatch(/^n2/);
    await fixture.proxy.reload(testProxyOptions({ tls: first, denyFunctions: ['made_of_strings'] }));
    expect(await route()).toMatch(/^n1/);
  });

  test('a smaller pool closes excess connections, and a larger one opens more', async () => {
    const clients = await Promise.all(Array.from({ length: 4 }, () => connectClient(fixture)));
    const holdAll = (): Promise<unknown> =>
      Promise.all(clients.map(c => c.query('/* understudy:primary */ BEGIN; SELECT 1')));
    const commitAll = (): Promise<unknown> => Promise.all(clients.map(c => c.query('COMMIT')));
    const connections = async (): Promise<number> => {
      const { rows } = await (clients[0] as (typeof clients)[number]).query('SHOW understudy.pools');
      return Number(rows.find(row => row.role === 'primary' && row.user === 'postgres')?.connections);
    };
    await holdAll();
    await fixture.proxy.reload(testProxyOptions({ tls: first, poolSize: 1 }));
    await commitAll();
    await until('one connection is left', async () => (await connections()) === 1);
    await fixture.proxy.reload(testProxyOptions({ tls: first, poolSize: 4 }));
    await holdAll();
    expect(await connections()).toBe(4);
    await commitAll();
  });

  test('a new timeout applies to existing clients', async () => {
    const c = await connectClient(fixture);
    const ended = new Promise(resolve => c.once('end', resolve));
    await c.query('BEGIN');
    await fixture.proxy.reload(testProxyOptions({ tls: first, idleInTransactionTimeoutMs: 200 }));
    await ended;
    await fixture.proxy.reload(testProxyOptions({ tls: first }));
  });
});
