// An operator on call gets from `status` to the end of an incident with at most two commands. The culprits share their
// role with healthy clients, on two proxies of two workers each.

import { type ChildProcess, spawn } from 'node:child_process';
import { once } from 'node:events';
import { chmodSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { fenceServer } from '@understudy/postgres/instance';
import pg from 'pg';
import { afterAll, afterEach, beforeAll, describe, expect, it } from 'vitest';
import { UNDERSTUDY_BIN } from '../../support/cluster.ts';
import { EtcdCluster } from '../../support/etcd-fixture.ts';
import { freePort } from '../../support/free-port.ts';
import { type MemberService, MemberServiceFactory } from '../../support/member-services.ts';
import { expectSuccess } from '../../support/program.ts';
import { has } from '../../support/requirements.ts';
import { until } from '../../support/wait.ts';

const MAX_CLIENTS = 40;
/** `status` warns of a lock wait after a minute. */
const WARNING_TIMEOUT_MS = 180_000;

describe.runIf(has('etcd'))('from the output of status, an operator ends', { timeout: 2 * WARNING_TIMEOUT_MS }, () => {
  let directory: string;
  let etcd: EtcdCluster;
  let member: MemberService;
  const members: MemberService[] = [];
  const proxies: { readonly port: number; readonly process: ChildProcess }[] = [];
  const healthy: pg.Client[] = [];
  const connected = new Set<pg.Client>();

  async function connect(proxy: number, name: string, user = 'app', password = 'pw'): Promise<pg.Client> {
    const { port } = proxies[proxy % 2]!;
    const client = new pg.Client({
      host: '127.0.0.1',
      port,
      user,
      password,
      database: 'postgres',
      application_name: name,
    });
    await client.on('error', () => undefined).connect();
    connected.add(client.once('end', () => connected.delete(client)));
    return client;
  }

  async function operate(line: string): Promise<string> {
    const result = await member.operate(...line.split(' '));
    expectSuccess(result);
    return result.stdout;
  }

  /** Runs the first command of this kind that `status` gives after it has described the symptom. */
  async function followStatus(symptom: string, command: string): Promise<string> {
    const pattern = new RegExp(`${symptom}.*?understudy (activity ${command}[^\`]*)\``);
    let text = '';
    const read = async (): Promise<string | null> => {
      text = (await member.operate('status')).stdout.replaceAll(/\s+/g, ' ');
      return pattern.exec(text)?.[1] ?? null;
    };
    return await operate(await until(symptom, read, WARNING_TIMEOUT_MS, () => text));
  }

  async function terminateFirstRow(list: string): Promise<void> {
    const [, id] = /^ID .*\n(\S+)/m.exec(list) ?? [];
    expect(await operate(`activity terminate ${id}`)).toBe('1 client was terminated.\n');
  }

  const waitUntilBlocked = (name: string): Promise<unknown> =>
    until(`${name} waits`, async () => (await operate(`activity list --application ${name}`)).includes('(Lock:'));

  beforeAll(async () => {
    directory = mkdtempSync(join(tmpdir(), 'understudy-incidents-'));
    chmodSync(directory, 0o755);
    etcd = await EtcdCluster.start(1);
    const services = await MemberServiceFactory.create(directory, etcd.endpoints, { provider: 'embedded' }, 'postgres');
    for (const name of ['n1', 'n2']) members.push(await services.write(name, null, { initialMembers: 2 }));
    for (const each of members) each.start();
    const { primary } = await members[0]!.waitForStatus('health', ({ verdict }) => verdict === 'healthy');
    member = members.find(({ name }) => name !== primary)!;
    for (const name of ['p1', 'p2']) {
      const [port, file] = [await freePort(), join(directory, `${name}.yaml`)];
      const proxy = {
        workers: 2,
        maxClients: MAX_CLIENTS,
        maxServerConnections: 40,
        queueTimeoutMs: WARNING_TIMEOUT_MS,
      };
      const paths = { data: join(directory, name), secrets: join(directory, 'secrets.json') };
      const settings = { cluster: 'shop', name, host: '127.0.0.1', port, etcd: { endpoints: etcd.endpoints }, proxy };
      writeFileSync(file, JSON.stringify({ ...settings, ...paths }));
      proxies.push({
        port,
        process: spawn(process.execPath, [UNDERSTUDY_BIN, 'proxy', '--config', file], { stdio: 'ignore' }),
      });
    }
    const admin = await until('p1', () => connect(0, 'psql', 'postgres', member.secrets.superuser).catch(() => null));
    await admin.query("create role app login password 'pw'; create table t as select 1 i; alter table t owner to app");
    await admin.end();
    for (const proxy of [0, 1]) healthy.push(await until('a login', () => connect(proxy, 'web').catch(() => null)));
  });
  afterEach(async () => {
    await until('only the healthy clients are left', () => connected.size === healthy.length);
    for (const client of healthy) await client.query('update t set i = i + 1');
    await member.waitForStatus('health', ({ verdict }) => verdict === 'healthy');
  });
  afterAll(async () => {
    await Promise.all([...connected].map(client => client.end()));
    for (const { process } of proxies) if (process.kill()) await once(process, 'exit');
    for (const each of members) await each.stop();
    for (const { data } of members) await fenceServer(data, 60_000);
    await etcd.stop();
    rmSync(directory, { recursive: true, force: true, maxRetries: 5 });
  });

  it('a leak of connections', async () => {
    const leaked = 2 * MAX_CLIENTS - healthy.length;
    for (let i = 0; i < leaked; i++) await connect(i, 'leaky');
    await expect(connect(0, 'web')).rejects.toMatchObject({ code: '53300' });
    expect(await followStatus('maxClients', 'terminate')).toBe(`${leaked} clients were terminated.\n`);
    healthy.push(await connect(0, 'web'));
  });

  it('leaked listeners', async () => {
    await healthy[0]!.query('listen news');
    for (let i = 0; i < 12; i++) await (await connect(i, 'mailer')).query('listen news');
    expect((await followStatus('Pinned', 'list')).match(/mailer .* LISTEN/g)).toHaveLength(12);
    const { rows } = await healthy[1]!.query('show understudy.clients');
    expect(rows.filter(row => row.pinned_by === 'LISTEN')).toHaveLength(13);
    expect(await operate('activity terminate --pinned --application mailer')).toBe('12 clients were terminated.\n');
  });

  it('a lock queue', async () => {
    const [report, migration] = [await connect(0, 'report'), await connect(1, 'migration')];
    void report.query('select pg_sleep(3600), txid_current() from t').catch(() => undefined);
    await until('the report runs', async () => (await operate('activity list')).includes('PgSleep'));
    const work = [migration.query('alter table t add j int')];
    await waitUntilBlocked('migration');
    healthy.push(migration);
    for (let i = 0; i < 50; i++) healthy.push(await connect(i, 'web'));
    work.push(...healthy.slice(-50).map(client => client.query('delete from t where i < 0')));
    await terminateFirstRow(await followStatus('Waiting for a connection', 'list'));
    await Promise.all(work);
  });

  it('an idle transaction', async () => {
    await (await connect(0, 'web')).query('begin; update t set i = -1');
    const write = healthy[1]!.query('update t set i = i + 1 returning i');
    const list = await followStatus('waited for a lock', 'list');
    expect(list).toContain('idle in transaction');
    await terminateFirstRow(list);
    expect((await write).rows[0].i).toBeGreaterThan(0);
  });
});
