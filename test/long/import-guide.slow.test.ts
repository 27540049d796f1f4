import { mkdirSync, writeFileSync } from 'node:fs';
import pg from 'pg';
import { afterAll, beforeAll, expect, it } from 'vitest';
import { PATRONI_DEFAULTS, PATRONI_PASSWORD, patroniConfig } from '../../bench/failover/patroni-config.ts';
import type { ImportStatus } from '../../packages/server/src/cluster-dir/import-status.ts';
import { findCodeBlock } from '../machines/doc-commands.ts';
import { createDocRunner, describeOnMachines, RELAXED_FAILOVER_YAML } from '../machines/doc-runner.ts';
import { DirectWriter } from '../support/direct-writer.ts';
import { expectSuccess } from '../support/program.ts';
import { until } from '../support/wait.ts';

const NEW = [1, 2, 3];
const OLD = [5, 6];
const WAIT_MS = 180_000;
const CONTENT_SQL = `SELECT ${['ledger', 'items', 'cache']
  .map(table => `(SELECT md5(string_agg(t::text, '' ORDER BY t::text)) FROM ${table} t) AS ${table}`)
  .join()}, ${[
  'timezone',
  'datestyle',
  'default_text_search_config',
  'statement_timeout',
  'lock_timeout',
  'max_locks_per_transaction',
  'data_checksums',
]
  .map(name => `current_setting('${name}') AS ${name}`)
  .join()}`;

/** Follows docs/operating/existing-servers.md. Each test continues with the state that the previous test left. */
describeOnMachines('moving a Patroni cluster onto three machines', ['patroni'], () => {
  const { network, machines, begin, edit, inSection, type, typeOn, whenHealthy } = createDocRunner();
  const guide = (words: string): string => findCodeBlock('existing-servers.md', words).replace('…', PATRONI_PASSWORD);
  const login = (n: number, user = 'app') => ({
    host: network.address(n),
    user,
    password: PATRONI_PASSWORD,
    database: 'postgres',
  });
  const query = async (config: pg.ClientConfig, sql: string): Promise<Record<string, unknown>[]> => {
    const client = new pg.Client(config).on('error', () => undefined);
    await client.connect();
    return (await client.query(sql).finally(() => client.end())).rows;
  };
  const onLeader = (sql: string) => query(login(5, 'postgres'), sql);
  const whenLeader = (what: string, condition: string) =>
    until(what, async () => (await onLeader(`select where ${condition}`).catch(() => [])).length > 0, WAIT_MS);
  const onFirst = (command: string) => machines.get(network.address(1))!.run(command, WAIT_MS);
  const whenImport = async (what: string, matches: (status: ImportStatus) => unknown): Promise<void> => {
    let last = '';
    const read = async (): Promise<boolean> => {
      last = (await onFirst(`${guide('status --data').trim()} --json`)).stdout;
      const status = JSON.parse(last || '{}').import;
      return Boolean(status && matches(status));
    };
    await until(what, read, WAIT_MS, () => last);
  };
  const cutLink = (): void => network.cut(network.address(1), [network.address(5)]);
  /** Only the first copy has this file, so it shows that the copy was not made again. */
  const WITNESS = '/var/lib/understudy/n1/members/n1/witness';
  const SLOTS = "select from pg_replication_slots where slot_name ~ '^understudy'";
  let writer: DirectWriter;

  beforeAll(async () => {
    await begin([...NEW, ...OLD]);
    for (const n of [...NEW, ...OLD]) await typeOn(n, 'systemctl disable --now etcd postgresql patroni');
    const url = 'http://10.0.0.5:2379';
    await typeOn(
      5,
      `systemd-run etcd --data-dir /var/lib/dcs --listen-client-urls ${url} --advertise-client-urls ${url}`,
    );
    for (const n of OLD) {
      const host = network.address(n);
      const node = { name: `old${n}`, host, port: 5432, restPort: 8008, directory: '/var/lib/postgresql' };
      const config = patroniConfig(node, [`${network.address(5)}:2379`], { ...PATRONI_DEFAULTS, loopWait: 1 });
      mkdirSync(machines.get(host)!.path('/etc/patroni'), { recursive: true });
      writeFileSync(machines.get(host)!.path('/etc/patroni/config.yml'), JSON.stringify(config));
      await typeOn(n, 'systemd-run --uid postgres patroni /etc/patroni/config.yml');
      await whenLeader(
        `Patroni on machine ${n}`,
        n === 5 ? 'true' : "exists (select from pg_stat_replication where sync_state = 'sync')",
      );
    }
    await typeOn(
      5,
      'patronictl -c /etc/patroni/config.yml edit-config --force -p timezone=Asia/Tokyo -p datestyle=German -p statement_timeout=9min -p wal_keep_size=16MB',
    );
    await whenLeader('the settings', "current_setting('timezone') = 'Asia/Tokyo'");
    await onLeader(
      `create role app login password '${PATRONI_PASSWORD}'; alter role app set lock_timeout = '7s'; grant all on schema public to app`,
    );
    await query(
      login(5),
      'create table items as select n, md5(n::text) from generate_series(1, 300000) n; create unlogged table cache as select 1 as n',
    );
    writer = new DirectWriter(login(5), [5432]);
    await writer.start();
  });
  afterAll(async () => {
    await writer?.stop();
    await network.remove();
  });

  it('G15: the base backup waits for a lost link', async () => {
    await typeOn(5, guide('ignore_slots'));
    expectSuccess(await type(guide('understudy init')));
    // The import leaves timeouts to the user.
    for (const n of NEW) edit(n, `${RELAXED_FAILOVER_YAML}\npostgres: { statement_timeout: 9min }`);
    expectSuccess(await type(inSection('2. Write the files')[1]!.commands));
    // The backup cannot end before the link is cut, because only its first megabytes get through.
    await typeOn(
      1,
      `nft 'add table inet quota1; add chain inet quota1 i { type filter hook input priority 0; }; add rule inet quota1 i ip saddr 10.0.0.5 meta length > 1000 quota over 20 mbytes drop'`,
    );
    await Promise.all([1, 2].map(n => typeOn(n, 'understudy machine join')));
    await whenImport('some progress', ({ phase, copied }) => phase === 'copying' && copied?.bytesDone);
    expect((await onFirst(guide('status --data'))).stdout).toMatch(/copying .* of [^]*not copied: max_connections/);
    expect((await onFirst(guide('--dry-run --data'))).code).toBe(6);
    await typeOn(1, `touch ${WITNESS}`);
    cutLink();
    await whenLeader(
      'the end of the WAL stream',
      "not exists (select from pg_stat_activity where application_name = 'understudy_clone' and query ~ '^START')",
    );
    await typeOn(1, 'nft delete table inet quota1');
    network.heal(network.address(1));
    await whenImport('the copy follows', ({ lagBytes }) => lagBytes !== null);
    await typeOn(1, `test -e ${WITNESS}`);
  });

  it('G15: the copy continues after a lost link and a restart of its member', async () => {
    cutLink();
    await whenImport('the obstacle', ({ obstacle }) => obstacle?.includes('does not answer'));
    await whenLeader('an idle slot', `exists (${SLOTS} and not active)`);
    await query(login(5), 'create index on items (n)');
    for (let i = 0; i < 4; i++) {
      await writer.waitForWrites(50);
      await onLeader('select pg_switch_wal(); checkpoint');
    }
    network.heal(network.address(1));
    await whenImport('the copy continues', ({ lagBytes, obstacle }) => lagBytes !== null && obstacle === null);
    await typeOn(1, 'systemctl restart understudy-member');
    await whenImport('the copy continues again', ({ lagBytes }) => lagBytes !== null);
    await typeOn(1, `test -e ${WITNESS}`);
  });

  it('the dry run refuses while a member is missing', async () => {
    expect(await onFirst(guide('--dry-run --data'))).toMatchObject({
      code: 6,
      stderr: expect.stringContaining('only n1, n2 of 3'),
    });
    await typeOn(3, 'understudy machine join');
    await until('the third member waits', async () => (await onFirst(guide('--dry-run --data'))).code === 0, WAIT_MS);
  });

  it('G2: the cutover loses nothing, and rows and settings are equal, also after a switchover', async () => {
    await writer.stop();
    const outcome = await onFirst(guide('finish-import --data'));
    expectSuccess(outcome);
    expect(outcome.stderr).toMatch(/everything that was written .* is here\.\n/);
    expect((await whenHealthy(2)).durability.protected).toBe(true);
    const expected = await query(login(5), CONTENT_SQL);
    expect(await query(login(3), CONTENT_SQL)).toEqual(expected);
    expect([await writer.findLostRows(5432), writer.errors, await onLeader(SLOTS)]).toEqual([[], [], []]);
    await typeOn(1, 'rm /etc/understudy/source*; systemctl restart understudy-member');
    expect((await whenHealthy(1)).primary).not.toBe('n1');
    expect(await query(login(2), CONTENT_SQL)).toEqual(expected);
  });
});
