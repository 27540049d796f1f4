import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { chmodSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { fenceServer } from '@understudy/postgres/instance';
import pg from 'pg';
import { expect, it, onTestFinished } from 'vitest';
import { parse, stringify } from 'yaml';
import { UNDERSTUDY_BIN } from '../../support/cluster.ts';
import { EtcdCluster } from '../../support/etcd-fixture.ts';
import { freePort } from '../../support/free-port.ts';
import { createClientCertificate, ROLES_SQL, RULES, tryQuery } from '../../support/logins.ts';
import { type MemberService, MemberServiceFactory } from '../../support/member-services.ts';
import { expectSuccess, waitForExit } from '../../support/program.ts';
import { has } from '../../support/requirements.ts';
import { until } from '../../support/wait.ts';
import { WireClient } from '../../support/wire-client.ts';

it.runIf(has('etcd') && process.platform === 'linux')(
  'a setting and access rules hold on every member and proxy, after a failover, and on a member that joins later',
  async () => {
    const directory = mkdtempSync(join(tmpdir(), 'understudy-access-'));
    chmodSync(directory, 0o755);
    const etcd = await EtcdCluster.start(1);
    const services = await MemberServiceFactory.create(directory, etcd.endpoints, { provider: 'embedded' }, 'postgres');
    await services.useTls();
    const write = (name: string) => services.write(name, null, { initialMembers: 3 });
    const [n1, n2, n3, n4] = [await write('n1'), await write('n2'), await write('n3'), await write('n4')];
    const stopProxies: (() => Promise<unknown>)[] = [];
    onTestFinished(async () => {
      await Promise.all([...stopProxies.map(stop => stop()), ...[n1, n2, n3, n4].map(member => member.stop())]);
      for (const { data } of [n1, n2, n3, n4]) await fenceServer(data, 60_000);
      await etcd.stop();
      rmSync(directory, { recursive: true, force: true, maxRetries: 5 });
    });
    const { clientCa, ssl } = await createClientCertificate(directory, 'svc');
    const startProxy = async (name: string): Promise<number> => {
      const { cluster, secrets, machineTls, etcd: store } = parse(readFileSync(n1.file, 'utf8'));
      const [file, port] = [join(directory, `${name}.yaml`), await freePort()];
      const own = { name, port, host: '127.0.0.1', data: join(directory, name) };
      const tls = { clientCa, clientCert: 'by-rule' };
      writeFileSync(file, stringify({ cluster, secrets, machineTls, etcd: store, tls, ...own }));
      const child = spawn(process.execPath, [UNDERSTUDY_BIN, 'proxy', '--config', file]);
      const ended = waitForExit(child, '', 600_000);
      stopProxies.push(() => (child.kill('SIGTERM') ? ended : Promise.resolve()));
      return port;
    };
    const tls = { ssl: { rejectUnauthorized: false } };
    const expectEverywhere = async (members: readonly MemberService[], proxies: readonly number[]): Promise<void> => {
      for (const port of proxies) {
        await until('the rules', async () => (await tryQuery({ port, user: 'svc', ssl })) === 'admitted');
        expect(await tryQuery({ port, user: 'legacy', from: '127.0.0.2' })).toBe('admitted');
      }
      for (const port of [...members.map(member => member.port), ...proxies]) {
        expect(await tryQuery({ port, user: 'app', from: '127.0.0.2', ...tls }, 'SHOW work_mem')).toBe('9MB');
        for (const login of [{ user: 'app', from: '127.0.0.3' }, { user: 'app' }, { user: 'svc' }])
          for (const encryption of [tls, {}])
            expect(await tryQuery({ port, ...login, ...encryption })).toMatch(/pg_hba|valid client certificate/);
      }
    };

    for (const member of [n1, n2, n3]) member.start();
    const { primary } = await n1.waitForStatus('health', s => s.verdict === 'healthy' && s.members.length === 3);
    const proxies = [await startProxy('p1')];
    const old = [n1, n2, n3].find(({ name }) => name === primary)!;
    const other = [n1, n2, n3].find(member => member !== old)!;
    expect(await tryQuery({ port: old.port, user: 'postgres', password: n1.secrets.superuser }, ROLES_SQL)).toBe(
      'undefined',
    );
    await until('the proxy', async () => (await tryQuery({ port: proxies[0]!, user: 'app' })) === 'admitted');
    const replicate = () => WireClient.login(proxies[0]!, 'postgres', n1.secrets.superuser, { replication: 'true' });
    await expect(replicate()).rejects.toThrow('needs an access rule');
    for (const port of [old.port, ...proxies])
      expect(
        await tryQuery({ port, user: 'understudy_replication', password: n1.secrets.replication, ...tls }),
      ).toMatch(/valid client certificate|belongs to Understudy/);
    writeFileSync(join(directory, 'rules'), `${RULES}host replication postgres all scram-sha-256\n`);
    expectSuccess(await n2.operate('config', 'set', 'work_mem', '9MB'));
    expectSuccess(await n3.operate('config', 'access', 'set', join(directory, 'rules')));
    await expectEverywhere([n1, n2, n3], proxies);
    await (await replicate()).end();

    await fenceServer(old.data, 60_000);
    await other.waitForStatus('a new primary', s => s.primary !== null && s.primary !== primary);
    n4.start();
    proxies.push(await startProxy('p2'));
    await n4.waitForStatus('health', s => s.verdict === 'healthy' && s.members.length === 4);
    await expectEverywhere([n1, n2, n3, n4], proxies);

    const login = { host: '127.0.0.1', user: 'postgres', password: n1.secrets.superuser, database: 'postgres' };
    const idle = [...proxies, n4.port].map(port => new pg.Client({ ...login, port }).on('error', () => undefined));
    await Promise.all(idle.map(client => client.connect()));
    const errors = Promise.all(idle.map(async client => (await once(client, 'error'))[0].code));
    expectSuccess(await other.operate('activity', 'terminate', '--database', 'postgres'));
    expect(await errors).toEqual(['57P01', '57P01', '57P01']);
  },
  240_000,
);
