// The form in which someone else manages the servers: the proxy alone.

import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { renameSync, writeFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import pg from 'pg';
import type { ExternalProxyStatus } from '../../packages/server/src/api/external-proxy-status.ts';
import { UNDERSTUDY_BIN } from '../support/cluster.ts';
import { freePort } from '../support/free-port.ts';
import { CUSTOMER, configure, HostedService } from '../support/hosted-service.ts';
import { CREDENTIALS, sql, type TestMember } from '../support/postgres-fixture.ts';
import { until } from '../support/wait.ts';
import { type Form, POOL_ENVIRONMENT, POOL_SIZE, type Role, readCertificateSerial } from './form.ts';
import { cutPort } from './loopback.ts';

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

export async function startProxyForm(): Promise<Form> {
  const service = await HostedService.start(2);
  const cwd = dirname(service.caFile);
  const write = (name: string, text: string): void => {
    writeFileSync(join(cwd, 'new'), text, { mode: 0o600 });
    renameSync(join(cwd, 'new'), join(cwd, name));
  };
  const [port, httpPort] = [await freePort(), await freePort()];
  const login = { ...CUSTOMER, password: '', host: '127.0.0.1', port };
  const usePassword = (password: string): string => {
    const previous = login.password;
    write('pgpass', `*:*:*:app:${password.replaceAll(':', '\\:')}\n`);
    login.password = password;
    return previous;
  };
  usePassword(CUSTOMER.password);
  const servers = `postgresql://app@${service.writer.address},${service.reader.address}/postgres?sslmode=verify-full&sslrootcert=ca.crt&passfile=pgpass`;
  const flags = ['--servers', servers, '--port', String(port), '--http-port', String(httpPort)];
  const env = { ...process.env, ...POOL_ENVIRONMENT };
  const proxy = spawn(process.execPath, [UNDERSTUDY_BIN, 'proxy', ...flags], {
    cwd,
    env,
    stdio: ['ignore', 'ignore', 'pipe'],
  });
  let log = '';
  proxy.stderr.on('data', text => (log += text));
  await until(
    'the proxy listens',
    () => log.includes('The proxy listens'),
    undefined,
    () => log,
  );
  return {
    ...createHostedForm(service),
    client: (password = login.password) => new pg.Client({ ...login, password }),
    pool: () => new pg.Pool({ ...login, max: 3 * POOL_SIZE }),
    async alarms() {
      const response = await fetch(`http://127.0.0.1:${httpPort}/status`);
      const { verdict, alarms, settingsWarning = [] } = (await response.json()) as ExternalProxyStatus;
      return [verdict === 'healthy' ? [] : verdict, alarms.map(({ message }) => message), settingsWarning].flat();
    },
    usePassword,
    setMaxLag: async ms => write('understudy.yaml', `routing: { maxLagMs: ${ms} }\n`),
    async close() {
      if (proxy.kill()) await once(proxy, 'exit');
      await service.close();
    },
  };
}
