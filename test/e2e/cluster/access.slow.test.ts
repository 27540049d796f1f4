import { readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { afterAll, beforeAll, describe, expect, it } from 'vitest';
import { TestCluster } from '../../support/cluster.ts';
import { createClientCertificate, type Login, ROLES_SQL, RULES, tryQuery } from '../../support/logins.ts';
import { expectSuccess } from '../../support/program.ts';
import { until } from '../../support/wait.ts';

// Each test continues with the state that the previous test left.
describe.runIf(process.platform === 'linux')('access rules on one machine', () => {
  let cluster: TestCluster;
  let ssl: Awaited<ReturnType<typeof createClientCertificate>>['ssl'];
  const login = (options: Omit<Login, 'port'>, sql?: string) => tryQuery({ port: cluster.port, ...options }, sql);
  const setRules = (text: string) => {
    writeFileSync(join(cluster.parent, 'rules'), text);
    return cluster.command('config', 'access', 'set', join(cluster.parent, 'rules'));
  };

  beforeAll(async () => {
    cluster = await TestCluster.prepare();
    const certificate = await createClientCertificate(cluster.parent, 'svc');
    ssl = certificate.ssl;
    const config = join(cluster.parent, 'understudy.yaml');
    const tls = { clientCa: certificate.clientCa, clientCert: 'by-rule' };
    writeFileSync(config, JSON.stringify({ tls, proxy: { workers: 2, trustedProxies: ['127.0.0.9'] } }));
    expectSuccess(
      await cluster.up('--config', config, '--replicas', '1', '--backups-to', join(cluster.parent, 'archive')),
    );
    expect(await login({ user: 'postgres', password: new URL(cluster.url).password }, ROLES_SQL)).toBe('undefined');
  });
  afterAll(() => cluster.destroy());

  it("G14: an edit of one member's pg_hba.conf raises an alarm", async () => {
    const file = join(cluster.data, 'members', 'n1', 'data', 'pg_hba.conf');
    writeFileSync(file, `${readFileSync(file, 'utf8')}host all outsider all reject\n`);
    await cluster.waitForStatus('the alarm', ({ alarms }) => alarms.some(({ code }) => code === 'access-differs'));
    expectSuccess(await setRules(RULES));
    await cluster.waitUntilHealthy();
    await until('the rules', async () => (await login({ user: 'outsider' })).includes('no pg_hba.conf entry'));
  });

  it('are refused if they lock everybody out', async () => {
    expect(await setRules('host all all all reject\nhost all all all md5')).toMatchObject({ code: 2 });
    expect((await cluster.command('config', 'access', 'get')).stdout).toBe(RULES);
  });

  const from = (address: string): string => `PROXY TCP4 ${address} 127.0.0.1 1000 5432\r\n`;
  it.each<[Omit<Login, 'port'>, string]>([
    [{ user: 'app', from: '127.0.0.2' }, 'admitted'],
    [{ user: 'app', from: '127.0.0.2', password: 'other' }, 'password authentication failed'],
    [{ user: 'app', from: '127.0.0.3' }, 'rejects connection for host "127.0.0.3"'],
    [{ user: 'app' }, 'no pg_hba.conf entry'],
    [{ user: 'legacy', from: '127.0.0.2' }, 'admitted'],
    [{ user: 'legacy', from: '127.0.0.2', password: 'other' }, 'password authentication failed'],
    [{ user: 'app', from: '127.0.0.9', header: from('127.0.0.2') }, 'admitted'],
    [{ user: 'app', from: '127.0.0.9', header: from('127.0.0.3') }, 'rejects connection'],
    [{ user: 'app', from: '127.0.0.9' }, 'must begin with a PROXY header'],
    [{ user: 'app', from: '127.0.0.3', header: from('127.0.0.2') }, 'terminated'],
    [{ user: 'svc', ssl: { rejectUnauthorized: false } }, 'requires a valid client certificate'],
  ])('the router answers %j with "%s"', async (options, outcome) => {
    expect(await login(options)).toContain(outcome);
  });

  it("admit a certificate only for its own role, and only from the clients' authority", async () => {
    expect(await login({ user: 'svc', ssl }, 'SELECT current_user')).toBe('svc');
    expect(await login({ user: 'svc', ssl }, 'SELECT pg_current_xact_id() IS NOT NULL')).toBe('true');
    const forged = await createClientCertificate(join(cluster.parent, 'data'), 'svc');
    expect(await login({ user: 'svc', ssl: forged.ssl })).not.toBe('admitted');
    for (const { port } of (await cluster.status()).members)
      expect(await tryQuery({ port, user: 'svc' })).toContain('rejects connection');
    expectSuccess(await setRules(`hostssl all app all cert\n${RULES}`));
    await until('the refusal', async () => /certificate authentication/.test(await login({ user: 'app', ssl })));
  });

  it('survive a restore', async () => {
    expectSuccess(await cluster.command('backup', 'create'));
    expectSuccess(await cluster.command('restore', '--to', 'latest', '--yes'));
    await cluster.waitUntilHealthy();
    expect(await login({ user: 'outsider' })).toContain('no pg_hba.conf entry');
  });

  it('G16: `local` rules open no way to a member while the router has no Unix socket', async () => {
    expectSuccess(await setRules(`local all all peer\n${RULES}`));
    for (const { port } of (await cluster.status()).members)
      expect(await tryQuery({ port, user: 'outsider' })).toContain('rejects connection');
  });

  it('hold for direct clients, until they are reset', async () => {
    expectSuccess(await setRules(RULES));
    const direct = async (user: string, address: string): Promise<string> => {
      const { members } = await cluster.status();
      return (await Promise.all(members.map(({ port }) => tryQuery({ port, user, from: address })))).join();
    };
    expect(await direct('app', '127.0.0.2')).toBe('admitted,admitted');
    expect(await direct('app', '127.0.0.3')).not.toContain('admitted');
    expect(await direct('outsider', '127.0.0.1')).not.toContain('admitted');
    expectSuccess(await cluster.command('config', 'access', 'reset'));
    expect(await direct('app', '127.0.0.3')).toBe('admitted,admitted');
  });
});
