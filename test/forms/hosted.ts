// The form in which someone else manages the servers: the proxy alone.

import { renameSync, writeFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import pg from 'pg';
import { type ExternalProxy, spawnExternalProxy } from '../support/external-proxy.ts';
import { CUSTOMER, configure, HostedService } from '../support/hosted-service.ts';
import { CREDENTIALS, sql, type TestMember } from '../support/postgres-fixture.ts';
import { until } from '../support/wait.ts';
import { type Form, POOL_ENVIRONMENT, POOL_SIZE, type Role, readCertificateSerial, withClient } from './form.ts';
import { cutPort } from './loopback.ts';
import { createReplacements } from './replacements.ts';

const toSuperuser = ({ spec }: TestMember): pg.ClientConfig => ({
  host: '127.0.0.1',
  port: spec.settings.port,
  user: 'postgres',
  password: CREDENTIALS.superuser,
});

async function waitForCommits(primary: TestMember): Promise<void> {
  const readXid = async () =>
    Number((await sql(primary, 'select txid_snapshot_xmax(txid_current_snapshot()) as xid'))[0]!['xid']);
  const first = await readXid();
  await until('further commits', async () => (await readXid()) > first + 5);
}

/** Returns the events that the provider causes. */
function createHostedForm(service: HostedService) {
  const members = (): readonly TestMember[] => [service.primary, ...service.replicas];
  const failOver = async (): Promise<void> => {
    await service.failOver();
    await configure(service.primary, { synchronous_standby_names: '*' });
    service.moveNames();
    await service.addReplica();
  };
  return {
    servers: async () => members().map(toSuperuser),
    restart: (role: Role) => service.restart(role === 'primary' ? service.primary : service.replicas[0]!),
    async switchOver() {
      // A clean switchover loses nothing even if no commit waits for a standby.
      await configure(service.primary, { synchronous_standby_names: '' });
      await waitForCommits(service.primary);
      await service.primary.server.stop(60_000);
      await failOver();
    },
    failOver,
    addReplica: () => service.addReplica(),
    removeReplica: () => service.removeReplica(service.replicas[0]!),
    async renewCertificate() {
      const read = () => readCertificateSerial(toSuperuser(service.primary));
      const before = await read();
      await service.renewCertificate();
      await until('the new certificate is used', async () => (await read()) !== before);
    },
    async setParameter(name: string, value: string) {
      for (const member of members()) await configure(member, { [name]: value });
    },
    cut: async (role: Role) => cutPort((role === 'primary' ? service.writer : service.reader).address.split(':')[1]!),
  };
}

/** Returns a function that describes a proxy. It names the servers that have answered so far by their own ports. */
function createDescriber(proxy: ExternalProxy, login: pg.ClientConfig): () => Promise<string> {
  const replicas = new Set<number>();
  return () =>
    withClient(new pg.Client({ ...login, port: proxy.port }), async client => {
      const readPort = async (hint: string): Promise<number> =>
        (await client.query(`${hint} select inet_server_port() as port from lists limit 1`)).rows[0].port;
      const primary = await readPort('/* understudy:primary */');
      for (let i = 0; i < 20; i++) replicas.add(await readPort(''));
      replicas.delete(primary);
      const { members, alarms } = await proxy.status();
      const roles = members.map(({ addresses, role, servesReads }) => `${addresses} ${role} ${servesReads}`);
      return JSON.stringify([primary, [...replicas].sort(), roles.sort(), alarms.map(({ code }) => code).sort()]);
    });
}

export async function startProxyForm(): Promise<Form> {
  const service = await HostedService.start(2);
  const cwd = dirname(service.caFile);
  const write = (name: string, text: string): void => {
    writeFileSync(join(cwd, 'new'), text, { mode: 0o600 });
    renameSync(join(cwd, 'new'), join(cwd, name));
  };
  const login = { ...CUSTOMER, password: '', host: '127.0.0.1', port: 0 };
  const usePassword = (password: string): string => {
    const previous = login.password;
    write('pgpass', `*:*:*:app:${password.replaceAll(':', '\\:')}\n`);
    login.password = password;
    return previous;
  };
  usePassword(CUSTOMER.password);
  const servers = `postgresql://app@${service.writer.address},${service.reader.address}/postgres?sslmode=verify-full&sslrootcert=ca.crt&passfile=pgpass`;
  const startProxy = async (): Promise<ExternalProxy> => {
    const started = await spawnExternalProxy(['--servers', servers], cwd, POOL_ENVIRONMENT);
    await started.waitForLog(/The proxy listens/);
    return started;
  };
  const proxy = await startProxy();
  login.port = proxy.port;
  const compareWithNewProxy = async (): Promise<void> => {
    const second = await startProxy();
    const describers = [proxy, second].map(each => createDescriber(each, login));
    let views: string[] = [];
    const agree = async () => new Set((views = await Promise.all(describers.map(describe => describe())))).size === 1;
    await until('two proxies agree', agree, undefined, () => views.join(' and ')).finally(second.stop);
  };
  return {
    ...createHostedForm(service),
    hosted: { ...createReplacements(service), compareWithNewProxy },
    client: (password = login.password) => new pg.Client({ ...login, password }),
    pool: () => new pg.Pool({ ...login, max: 3 * POOL_SIZE }),
    async alarms() {
      const { verdict, alarms, settingsWarning = [] } = await proxy.status();
      return [verdict === 'healthy' ? [] : verdict, alarms.map(({ message }) => message), settingsWarning].flat();
    },
    claims: () => proxy.status(),
    usePassword,
    setMaxLag: async ms => write('understudy.yaml', `routing: { maxLagMs: ${ms} }\n`),
    async close() {
      await proxy.stop();
      await service.close();
    },
  };
}
