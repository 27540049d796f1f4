// People log in with a directory and with tokens, with psql 18, node-postgres and pgJDBC, before and after a failover.

import { execFileSync, spawn } from 'node:child_process';
import { chmodSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { fenceServer } from '@understudy/postgres/instance';
import { describe, expect, it, onTestFinished } from 'vitest';
import { parse, stringify } from 'yaml';
import { TestCluster, UNDERSTUDY_BIN } from '../../support/cluster.ts';
import { COMPANY_ROLES_SQL, type Company, startCompany, VISIT_SQL } from '../../support/company-logins.ts';
import { LDAP_PASSWORD } from '../../support/directory.ts';
import { EtcdCluster } from '../../support/etcd-fixture.ts';
import { freePort } from '../../support/free-port.ts';
import { TestInstallation } from '../../support/installation.ts';
import { tryQuery } from '../../support/logins.ts';
import { MemberServiceFactory } from '../../support/member-services.ts';
import { expectSuccess, run, waitForExit } from '../../support/program.ts';
import { has, JDBC_JAR } from '../../support/requirements.ts';
import { until } from '../../support/wait.ts';

/** conda-forge builds libpq without its device flow, so this hook gives it the token. libpq does all the rest. */
const TOKEN_HOOK = `#include <stdlib.h>
struct request { const char *discovery, *scope; void *async, *cleanup; char *token; void *user; };
void PQsetAuthDataHook(void *) __attribute__((weak));
static int give(int type, void *connection, struct request *request) { request->token = getenv("TOKEN"); return 1; }
__attribute__((constructor)) static void install(void) { if (PQsetAuthDataHook) PQsetAuthDataHook(give); }`;

const JAVA_CLIENT = `public class Visit {
  public static void main(String[] args) throws Exception {
    var rows = java.sql.DriverManager.getConnection(args[0], args[1], args[2]).createStatement().executeQuery(args[3]);
    rows.next();
    System.out.println(rows.getString(1));
  }
}`;

/** Returns a function that expects each client and method to work at a port. */
async function prepareClients(parent: string, { issuer }: Company): Promise<(port: number) => Promise<void>> {
  const { binDirectory } = await TestInstallation.create(join(parent, 'postgres'), 18);
  const [hook, source] = [join(parent, 'hook.so'), join(parent, 'Visit.java')];
  execFileSync('cc', ['-shared', '-fPIC', '-xc', '-o', hook, '-'], { input: TOKEN_HOOK });
  writeFileSync(source, JAVA_CLIENT);
  return async port => {
    const psql = (options: string, env: object) =>
      run(join(binDirectory, 'psql'), ['-XAtqc', VISIT_SQL, `host=127.0.0.1 port=${port} dbname=postgres ${options}`], {
        env: { ...env },
      });
    const jdbc = (...login: string[]) =>
      run('java', ['-cp', JDBC_JAR, source, `jdbc:postgresql://127.0.0.1:${port}/postgres`, ...login, VISIT_SQL]);
    const oauth = async (name: string) =>
      psql(`user=analyst oauth_issuer=${issuer.url} oauth_client_id=psql`, {
        LD_PRELOAD: hook,
        TOKEN: await issuer.getToken(name),
        PGOAUTHDEBUG: 'UNSAFE',
      });
    const token = await issuer.getToken('bob');
    for (const [user, password] of Object.entries({ ann: LDAP_PASSWORD, bob: token })) {
      expect(await tryQuery({ port, user, password }, VISIT_SQL)).toBe(user);
      expect(await psql(`user=${user}`, { PGPASSWORD: password })).toMatchObject({ stdout: `${user}\n` });
      expect(await jdbc(user, password)).toMatchObject({ stdout: `${user}\n` });
    }
    expect(await oauth('ann@example.org')).toMatchObject({ stdout: 'analyst\n' });
    expect((await oauth('bob')).stderr).toContain('OAuth bearer authentication failed for user "analyst"');
    const expired = await issuer.sign({ sub: 'bob', exp: 1 });
    expect(await tryQuery({ port, user: 'bob', password: expired })).toContain('authentication failed');
  };
}

describe.runIf(has('slapd', 'micromamba', 'cc', 'as', 'ld', 'java', 'pgjdbc'))(
  'company logins',
  { timeout: 400_000 },
  () => {
    const asLeaver = (port: number) => tryQuery({ port, user: 'leaver', password: LDAP_PASSWORD });

    it('work on one machine', async () => {
      const cluster = await TestCluster.prepare();
      onTestFinished(() => cluster.destroy());
      const company = await startCompany(cluster.parent);
      const expectClients = await prepareClients(cluster.parent, company);
      writeFileSync(join(cluster.parent, 'understudy.yaml'), stringify(company.settings));
      expectSuccess(await cluster.up());
      await tryQuery(
        { port: cluster.port, user: 'postgres', password: new URL(cluster.url).password },
        COMPANY_ROLES_SQL,
      );
      expectSuccess(await cluster.command('config', 'set', 'log_connections', 'on'));
      const { stdout } = await cluster.command(...company.command);
      expect(stdout).toContain('In line 1, peer is read as scram-sha-256');
      expect(await asLeaver(cluster.port)).toBe('admitted');
      await expectClients(cluster.port);
      await company.directory.remove('leaver');
      await cluster.killPrimary();
      await expectClients(cluster.port);
      expect(await asLeaver(cluster.port)).toContain('LDAP authentication failed');
      const log = readFileSync(join(cluster.data, 'log', 'proxy.log'), 'utf8');
      expect(log).toMatch(/authorized: address=127.0.0.1 .* role="analyst" .* method=oauth identity="ann@example.org"/);
      expect(log).not.toMatch(/ldap-pw|eyJ/);
    });

    it.runIf(has('etcd'))('work on three machines, whose members trust no proxy for a superuser', async () => {
      const parent = mkdtempSync(join(tmpdir(), 'understudy-logins-'));
      chmodSync(parent, 0o755);
      const etcd = await EtcdCluster.start(1);
      const services = await MemberServiceFactory.create(parent, etcd.endpoints, { provider: 'embedded' }, 'postgres');
      await services.useTls();
      const write = (name: string) => services.write(name, null, { initialMembers: 3 });
      const members = [await write('n1'), await write('n2'), await write('n3')] as const;
      const company = await startCompany(parent);
      const expectClients = await prepareClients(parent, company);
      const { cluster, secrets, machineTls, etcd: store } = parse(readFileSync(members[0].file, 'utf8'));
      const [file, port] = [join(parent, 'proxy.yaml'), await freePort()];
      const own = { name: 'p1', port, host: '127.0.0.1', data: join(parent, 'p1'), ...company.settings };
      writeFileSync(file, stringify({ cluster, secrets, machineTls, etcd: store, ...own }));
      for (const member of members) member.start();
      const proxy = spawn(process.execPath, [UNDERSTUDY_BIN, 'proxy', '--config', file]);
      const ended = waitForExit(proxy, '', 600_000);
      onTestFinished(async () => {
        proxy.kill('SIGTERM');
        await Promise.all([ended, ...members.map(member => member.stop())]);
        for (const { data } of members) await fenceServer(data, 60_000);
        await etcd.stop();
        rmSync(parent, { recursive: true, force: true, maxRetries: 5 });
      });
      const { primary } = await members[0].waitForStatus(
        'health',
        s => s.verdict === 'healthy' && s.members.length === 3,
      );
      const asSuperuser = (sql?: string) =>
        tryQuery({ port, user: 'postgres', password: members[0].secrets.superuser }, sql);
      await until('the proxy', async () => (await asSuperuser()) === 'admitted');
      await asSuperuser(`${COMPANY_ROLES_SQL}; CREATE ROLE boss LOGIN SUPERUSER`);
      expectSuccess(await members[0].operate(...company.command));
      await until('the rules', async () => (await asLeaver(port)) === 'admitted');
      await expectClients(port);

      const ssl = { rejectUnauthorized: false, cert: readFileSync(machineTls.cert), key: readFileSync(machineTls.key) };
      const countTrusting = async (user: string): Promise<number> => {
        const answers = await Promise.all(members.map(member => tryQuery({ port: member.port, user, ssl })));
        return answers.filter(answer => answer === 'admitted').length;
      };
      expect([await countTrusting('leaver'), await countTrusting('boss'), await countTrusting('postgres')]).toEqual([
        3, 0, 0,
      ]);
      await asSuperuser('ALTER ROLE leaver REPLICATION');
      expect(await asLeaver(port)).toContain('is privileged');
      await until('the distrust', async () => (await countTrusting('leaver')) === 0);
      await asSuperuser('ALTER ROLE leaver NOREPLICATION');
      await until('the trust', async () => (await countTrusting('leaver')) === 3);

      await company.directory.remove('leaver');
      await fenceServer(members.find(({ name }) => name === primary)!.data, 60_000);
      await members[0].waitForStatus('a new primary', s => s.verdict === 'healthy' && s.primary !== primary);
      await expectClients(port);
      expect(await asLeaver(port)).toContain('LDAP authentication failed');
      expect(await countTrusting('boss')).toBe(0);
    });
  },
);
