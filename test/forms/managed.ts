// The forms in which Understudy manages the servers: one machine, and several.

import { chmodSync, mkdtempSync, renameSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import pg from 'pg';
import { stringify } from 'yaml';
import type { StatusDocument } from '../../packages/server/src/api/types.ts';
import {
  createCertificateAuthority,
  issueRouterCertificate,
} from '../../packages/server/src/certificates/authority.ts';
import { Machines } from '../machines/machines.ts';
import { TestCluster } from '../support/cluster.ts';
import type { ProcessResult } from '../support/program.ts';
import { until } from '../support/wait.ts';
import {
  type Form,
  POOL_ENVIRONMENT,
  POOL_SIZE,
  queryOnce,
  type Role,
  readCertificateSerial,
  SERVER_IDLE_MS,
} from './form.ts';
import { cutPort } from './loopback.ts';

/** The forms share a machine, on which a process may stall for seconds. */
const FAILOVER_PROFILE = 'tolerant';

interface ManagedCluster {
  /** The superuser's URL of the router. */
  readonly url: string;
  readonly areServersEncrypted: boolean;
  status(): Promise<StatusDocument>;
  command(...args: string[]): Promise<ProcessResult>;
}

function requireSuccess({ code, stdout, stderr }: ProcessResult): void {
  if (code !== 0) throw new Error(`a command ended with ${code}: ${stdout}${stderr}`);
}

/** Returns the part of a form that is the same on one machine and on several. */
async function createManagedForm({ url, status, command, areServersEncrypted }: ManagedCluster) {
  const { hostname, port, password: superuserPassword } = new URL(url);
  const ssl = { rejectUnauthorized: false };
  const router = { host: hostname, port: Number(port), database: 'postgres', ssl };
  const superuser = { ...router, user: 'postgres', password: decodeURIComponent(superuserPassword) };
  const login = { ...router, user: 'app', password: 'first' };
  await queryOnce(
    new pg.Client(superuser),
    "create role app login password 'first'; grant create on schema public to app",
  );
  const run = async (...args: string[]): Promise<void> => requireSuccess(await command(...args));
  const find = async (role: Role) => (await status()).members.findLast(member => member.role === role)!;
  return {
    superuser,
    run,
    find,
    claims: status,
    client: (password = login.password) => new pg.Client({ ...login, password }),
    pool: () => new pg.Pool({ ...login, max: 3 * POOL_SIZE }),
    servers: async () =>
      (await status()).members
        .toSorted((a, b) => Number(b.role === 'primary') - Number(a.role === 'primary'))
        .map(member => ({ ...superuser, host: member.host, port: member.port, ssl: areServersEncrypted && ssl })),
    alarms: async () => {
      const { verdict, summary, alarms, settingsWarning = [] } = await status();
      return [verdict === 'healthy' ? [] : summary, alarms.map(({ message }) => message), settingsWarning].flat();
    },
    restart: async (role: Role) => run('cluster', 'restart', (await find(role)).id),
    switchOver: () => run('switchover'),
    usePassword(password: string) {
      const previous = login.password;
      login.password = password;
      return previous;
    },
    setParameter: (name: string, value: string) => run('config', 'set', name, value),
    setMaxLag: (ms: number) => run('config', 'set', 'routing.maxLagMs', String(ms)),
  };
}

async function renewAndWait(config: pg.ClientConfig, renew: () => Promise<void>): Promise<void> {
  const before = await readCertificateSerial(config);
  await renew();
  await until('the new certificate is used', async () => (await readCertificateSerial(config)) !== before);
}

export async function startUpForm(): Promise<Form> {
  const cluster = await TestCluster.prepare();
  const authority = await createCertificateAuthority('test', Date.now());
  const pem = join(cluster.parent, 'router.pem');
  const issue = async (): Promise<void> => {
    const { cert, key } = await issueRouterCertificate(authority, ['127.0.0.1'], Date.now());
    writeFileSync(`${pem}.new`, `${cert}\n${key}`, { mode: 0o600 });
    renameSync(`${pem}.new`, pem);
  };
  await issue();
  const settings = {
    provider: 'embedded',
    backups: { to: join(cluster.parent, 'archive') },
    tls: { cert: pem, key: pem },
    proxy: { poolSize: POOL_SIZE, serverIdleMs: SERVER_IDLE_MS },
    failover: { profile: FAILOVER_PROFILE },
  };
  writeFileSync(join(cluster.parent, 'understudy.yaml'), stringify(settings));
  requireSuccess(await cluster.up());
  const form = await createManagedForm({
    url: cluster.url,
    areServersEncrypted: false,
    status: () => cluster.status(),
    command: (...args) => cluster.command(...args),
  });
  return {
    ...form,
    failOver: async () => void (await cluster.killPrimary()),
    addReplica: () => form.run('replica', 'add'),
    removeReplica: async () => form.run('replica', 'remove', (await form.find('replica')).id),
    renewCertificate: () => renewAndWait(form.superuser, issue),
    cut: async role => cutPort(role === 'primary' ? cluster.port : (await form.find('primary')).port),
    close: () => cluster.destroy(),
  };
}

export async function startMachinesForm(): Promise<Form> {
  const storage = mkdtempSync(join(tmpdir(), 'forms-'));
  chmodSync(storage, 0o755);
  const machines = await Machines.start({
    ...POOL_ENVIRONMENT,
    UNDERSTUDY_MEMORY: '512MB',
    UNDERSTUDY_PROVIDER: 'embedded',
    UNDERSTUDY_BACKUPS_TO: join(storage, 'archive'),
  });
  const form = await createManagedForm({
    url: machines.url(),
    areServersEncrypted: true,
    status: () => machines.whenStatus('a status', () => true),
    command: (...args) => machines.command(0, ...args),
  });
  return {
    ...form,
    async failOver() {
      const { id, host } = await form.find('primary');
      machines.lose(host);
      await machines.whenStatus('a new primary', ({ primary }) => primary !== null && primary !== id);
      machines.revive(host);
      await machines.whenHealthy();
    },
    async addReplica() {
      machines.startSpare();
      await machines.whenStatus('a fourth member', ({ members }) => members.length === 4, undefined, [0]);
    },
    async removeReplica() {
      await form.run('replica', 'remove', 'n4');
      await machines.wipeSpare();
    },
    renewCertificate: async () => renewAndWait((await form.servers())[0]!, () => machines.init('--renew')),
    async cut(role) {
      const { host } = await form.find(role);
      machines.network.cut(host, [machines.proxies[0]!]);
      return () => machines.network.heal(host);
    },
    close: () => machines.stop().finally(() => rmSync(storage, { recursive: true })),
  };
}
