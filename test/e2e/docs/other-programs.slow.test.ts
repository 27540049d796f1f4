// Follows the pages for users of PgBouncer and Patroni. The pages' own tables translate each setting and command.

import { readFileSync } from 'node:fs';
import pg from 'pg';
import { expect, it, onTestFinished } from 'vitest';
import { withSettings } from '../../../packages/core/src/cluster/index.ts';
import { TestCluster } from '../../support/cluster.ts';
import { freePort } from '../../support/free-port.ts';
import { startLocalMembers } from '../../support/local-members.ts';
import { expectSuccess } from '../../support/program.ts';
import { has } from '../../support/requirements.ts';

type Values = Readonly<Record<string, string | number | boolean | object>>;

const readPage = (name: string): string => readFileSync(new URL(`../../../docs/${name}.md`, import.meta.url), 'utf8');
const listCode = (text: string): readonly string[] => [...text.matchAll(/`([^`]+)`/g)].map(([, code]) => code!);

/** Returns each name on the left of a section's table with the one at the same position on the right, if any. */
function readTable(page: string, heading: string): ReadonlyMap<string, string | undefined> {
  const section = readPage(page).split(`\n## ${heading}\n`)[1]!.split('\n## ')[0]!;
  const rows = section.split('\n').filter(line => line.startsWith('|'));
  return new Map(
    rows.slice(2).flatMap(row => {
      const [, theirs, ours] = row.replaceAll(/ \([^)]*\)/g, '').split('|');
      // What follows a semicolon is a remark.
      return listCode(theirs!).map((name, i) => [name, listCode(ours!.split(';')[0]!)[i]] as const);
    }),
  );
}

/** Returns our settings by their dotted names. An entry such as `whenAlone: block` stands for `true`. */
function translate(page: string, values: Values): [string, unknown][] {
  const table = readTable(page, 'Settings');
  return Object.entries(values).flatMap(([name, value]): [string, unknown][] => {
    expect([...table.keys()]).toContain(name);
    const [key, fixed] = table.get(name)?.split(': ') ?? [];
    if (key === undefined) return [];
    if (fixed !== undefined) return value === true ? [[key, fixed]] : [];
    return [[key, key.endsWith('Ms') ? Number(value) * 1000 : value]];
  });
}

async function connect(config: string | pg.ClientConfig): Promise<pg.Client> {
  const client = new pg.Client(config);
  client.on('error', () => undefined);
  await client.connect();
  onTestFinished(() => client.end());
  return client;
}

/** The defaults of PgBouncer 1.18. The page says to leave out the limits that are 0. */
const PGBOUNCER: Values = {
  listen_addr: 'localhost',
  client_tls_sslmode: 'off',
  pool_mode: 'session',
  max_client_conn: 100,
  default_pool_size: 20,
  reserve_pool_size: 0,
  query_wait_timeout: 120,
  query_timeout: 0,
  client_idle_timeout: 0,
  client_login_timeout: 60,
  idle_transaction_timeout: 0,
  server_idle_timeout: 600,
  server_lifetime: 3600,
  server_reset_query: 'DISCARD ALL',
  ignore_startup_parameters: 'extra_float_digits',
};

const PGBOUNCER_CHANGES: Values = {
  listen_addr: '*',
  client_tls_sslmode: 'require',
  pool_mode: 'transaction',
  max_db_connections: { '*': 30 },
  max_user_connections: { '*': 10 },
  query_wait_timeout: 0,
  query_timeout: 3,
  server_idle_timeout: 0,
};

it.each([
  ['its defaults', {}],
  ['common changes', PGBOUNCER_CHANGES],
])("G19: PgBouncer's settings with %s, and its commands", async (_name, changes: Values) => {
  const sockets = await TestCluster.prepare();
  onTestFinished(() => sockets.destroy());
  const values: Values = { ...PGBOUNCER, listen_port: await freePort(), unix_socket_dir: sockets.parent, ...changes };
  const cluster = await TestCluster.start(withSettings({ replicas: 1 }, translate('from-pgbouncer', values)));
  onTestFinished(() => cluster.destroy());
  expect(cluster.port).toBe(values['listen_port']);
  const { username: user, password, pathname } = new URL(cluster.url);
  const database = pathname.slice(1);
  const needsTls = values['client_tls_sslmode'] === 'require';
  const client = await connect(needsTls ? `${cluster.url}?sslmode=no-verify` : cluster.url);
  const local = await connect({
    host: sockets.parent,
    port: cluster.port,
    user,
    password: decodeURIComponent(password),
    database,
  });
  await client.query('CREATE TABLE t AS SELECT 1 AS n');
  expect((await local.query('SELECT n FROM t')).rows).toEqual([{ n: 1 }]);
  if (needsTls) await expect(connect(cluster.url)).rejects.toThrow('only accepts connections with TLS');
  if (values['query_timeout'])
    for (const sql of ['SELECT pg_sleep(600)', 'INSERT INTO t SELECT 1 FROM pg_sleep(600)'])
      await expect(client.query(sql)).rejects.toThrow('canceling statement due to statement timeout');

  const direct = await connect((await cluster.command('url', '--role', 'primary')).stdout.trim());
  for (const command of new Set(readTable('from-pgbouncer', 'Commands').values())) {
    if (command?.startsWith('SHOW')) await client.query(command);
    if (!command?.startsWith('understudy')) continue;
    const words = command
      .replace('--database NAME', `--database ${database}`)
      .replace('NAME', 'proxy.poolSize')
      .split(' ');
    expectSuccess(
      await cluster.command(...words.slice(1), ...(command.endsWith('set') ? ['proxy.poolSize', '25'] : [])),
    );
  }
  // KILL comes last, and ends only the clients of the pooler.
  await expect(client.query('SELECT 1')).rejects.toThrow();
  await direct.query('SELECT 1');
});

/** The values of Patroni's sample file, postgres0.yml, and the defaults of the other settings on the page. */
const PATRONI: Values = {
  scope: 'batman',
  ttl: 30,
  loop_wait: 10,
  retry_timeout: 10,
  'postgresql.parameters': { archive_timeout: '1800s', max_connections: 100 },
  'postgresql.pg_hba': 'host replication replicator 127.0.0.1/32 md5\nhost all all 0.0.0.0/0 md5',
  maximum_lag_on_failover: 1_048_576,
  use_pg_rewind: true,
  use_slots: true,
  synchronous_mode: true,
  synchronous_mode_strict: false,
  synchronous_node_count: 1,
  nofailover: false,
  nosync: false,
  noloadbalance: false,
  'restapi.listen': '127.0.0.1',
  'postgresql.listen': '127.0.0.1',
};

/** The arguments that our commands need, by Patroni's command. `NEXT` is a replica. */
const ARGUMENTS: Readonly<Record<string, string>> = {
  'switchover --candidate': 'NEXT --yes',
  'failover --candidate': 'NEXT --yes',
  'restart --pending': '--yes',
  restart: '--yes',
  reinit: 'NEXT --yes',
  'show-config': 'failover.leaseMs',
  'edit-config': 'work_mem 8MB',
  query: '-c VALUES(1)',
};

it.runIf(has('etcd'))(
  "G19: Patroni's sample settings, its health checks and its commands",
  async () => {
    const members = await startLocalMembers(['postgresql0', 'postgresql1', 'postgresql2'], (name, etcd) =>
      withSettings({}, translate('from-patroni', { ...PATRONI, name, 'etcd3.hosts': etcd })),
    );
    const whenHealthy = (member = members[0]!) =>
      member.waitForStatus('health', ({ verdict }) => verdict === 'healthy');
    const { primary, term } = await whenHealthy();
    const paths = listCode(/^These \[health checks\].*?They take/ms.exec(readPage('from-patroni'))![0]);
    const passed = async (member: (typeof members)[number]): Promise<string> => {
      const codes = await Promise.all(paths.map(path => member.check(path.slice(1))));
      expect(new Set(codes)).toEqual(new Set([200, 503]));
      const root = await fetch(`http://127.0.0.1:${member.httpPort}/`, { method: 'OPTIONS' });
      return [...(root.ok ? ['/'] : []), ...paths.filter((_, i) => codes[i] === 200)].join(' ');
    };
    const [shared, always] = [
      '/read-only-sync /read-only-synchronous /read-only-quorum',
      '/health /liveness /readiness',
    ];
    for (const member of members)
      expect(await passed(member)).toBe(
        member.name === primary
          ? `/ /primary /master /leader /read-write /read-only ${shared} ${always}`
          : `/replica /read-only /synchronous /sync /quorum ${shared} ${always}`,
      );
    for (let i = 1; i <= 3; i++) expectSuccess(await members[0]!.operate('config', 'set', 'work_mem', `${i}MB`));
    expect((await whenHealthy()).term).toBe(term);

    for (const [theirs, ours] of readTable('from-patroni', 'Commands')) {
      if (ours === undefined) continue;
      const status = await whenHealthy();
      const replica = members.find(({ name }) => name !== status.primary)!;
      if (theirs !== 'resume') await whenHealthy(replica);
      const words = `${ours} ${ARGUMENTS[theirs] ?? ''}`.replace('NEXT', replica.name).trim().split(' ');
      expectSuccess(await replica.operate(...words));
    }
    const { stdout } = await members[0]!.operate('cluster', 'history');
    expect(stdout).toMatch(/^.*PRIMARY.*\n.*setup.*\n.*switchover.*\n.*(failover|switchover).*\n/);
  },
  300_000,
);
