import { chmodSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { fenceServer } from '@understudy/postgres/instance';
import pg from 'pg';
import { afterAll, beforeAll, describe, expect, it } from 'vitest';
import { UNDERSTUDY_BIN } from '../../support/cluster.ts';
import { EtcdCluster } from '../../support/etcd-fixture.ts';
import { type MemberService, MemberServiceFactory } from '../../support/member-services.ts';
import { expectSuccess, run } from '../../support/program.ts';
import { has } from '../../support/requirements.ts';
import { until } from '../../support/wait.ts';

const toConninfo = (members: readonly MemberService[]): string =>
  `host=${members.map(() => '127.0.0.1').join(',')} port=${members.map(({ port }) => port).join(',')}`;

/**
 * Two regions of member services, each with its own etcd, that trust the same authority. What differs from the
 * single-machine case is the files, the certificates and the connection to the source.
 */
describe.runIf(has('etcd'))('a standby cluster of services', () => {
  const directory = mkdtempSync(join(tmpdir(), 'understudy-regions-'));
  const canUpgrade = has('micromamba');
  const etcds: EtcdCluster[] = [];
  let east: MemberService[] = [];
  let west: MemberService[] = [];

  beforeAll(async () => {
    chmodSync(directory, 0o755);
    etcds.push(await EtcdCluster.start(1), await EtcdCluster.start(1));
    const [eastEtcd, westEtcd] = etcds as [EtcdCluster, EtcdCluster];
    const services = await MemberServiceFactory.create(
      directory,
      eastEtcd.endpoints,
      canUpgrade ? { provider: 'conda', postgresMajor: 17 } : { provider: 'embedded' },
      'postgres',
    );
    await services.useTls();
    east = [await services.write('e1', null), await services.write('e2', null)];
    for (const member of east) member.start();
    await east[0]!.waitForStatus(
      'a healthy source',
      ({ verdict, members }) => verdict === 'healthy' && members.length === 2,
    );
    const of = toConninfo(east);
    const westSettings = { cluster: 'west', etcd: { endpoints: westEtcd.endpoints }, standby: { of } };
    west = [await services.write('w1', null, westSettings), await services.write('w2', null, westSettings)];
    for (const member of west) member.start();
  });

  afterAll(async () => {
    const members = [...west, ...east];
    for (const member of members) await member.stop();
    for (const { data } of members) await fenceServer(data, 60_000);
    for (const etcd of etcds) await etcd.stop();
    rmSync(directory, { recursive: true, force: true, maxRetries: 5 });
  });

  async function queryMember<T extends pg.QueryResultRow>(
    { port, secrets }: MemberService,
    text: string,
  ): Promise<readonly T[]> {
    const client = new pg.Client({
      host: '127.0.0.1',
      port,
      user: 'postgres',
      password: secrets.superuser,
      database: 'postgres',
      ssl: { rejectUnauthorized: false },
    });
    await client.on('error', () => undefined).connect();
    try {
      return (await client.query<T>(text)).rows;
    } finally {
      await client.end();
    }
  }

  it('follows its source over TLS, is promoted with all writes of the source, and continues independently', async () => {
    const [w1] = west as [MemberService, MemberService];
    const status = await w1.waitForStatus(
      'a healthy standby',
      s => s.verdict === 'healthy' && s.members.length === 2 && s.standby?.streamsFromRole === 'primary',
    );
    expect(status.primary).toBeNull();
    const source = await east[0]!.waitForStatus('a primary', ({ primary }) => primary !== null);
    const primary = east.find(({ name }) => name === source.primary)!;
    await queryMember(primary, 'create table t (i int)');
    await queryMember(primary, 'insert into t select generate_series(1, 1000)');
    for (const member of west)
      await until(`the rows at ${member.name}`, async () => {
        const rows = await queryMember<{ n: number }>(member, 'select count(*)::int as n from t').catch(() => []);
        return rows[0]?.n === 1000 ? true : null;
      });
    const leader = west.find(({ name }) => name === status.standby?.leader)!;
    expect(await queryMember(leader, 'select slot_name from pg_stat_wal_receiver')).toEqual([
      { slot_name: 'standby_west' },
    ]);
    const slotCondition = "pid = (select active_pid from pg_replication_slots where slot_name = 'standby_west')";
    expect(
      await queryMember(
        primary,
        `select ssl, client_serial is not null as shows from pg_stat_ssl where ${slotCondition}`,
      ),
    ).toEqual([{ ssl: true, shows: true }]);
    expect(await w1.operate('standby', 'promote', '--yes')).toMatchObject({ code: 6 });

    // Stop the source's replicas first. The primary then ends with a clean shutdown whose last record reaches the
    // standby.
    for (const member of [...east.filter(each => each !== primary), primary]) await member.stop();
    expectSuccess(await w1.operate('standby', 'promote', '--yes'));
    const promoted = await w1.waitForStatus('protected writes', s => s.primary !== null && s.durability.protected);
    const newPrimary = west.find(({ name }) => name === promoted.primary)!;
    await queryMember(newPrimary, 'insert into t values (0)');
    expect(await queryMember(newPrimary, 'select count(*)::int as n from t')).toEqual([{ n: 1001 }]);
  });

  const demote = (region: MemberService[], source: MemberService[], ...flags: string[]) =>
    region[0]!.operate('standby', 'demote', '--yes', '--standby-of', toConninfo(source), ...flags);

  async function waitForPrimary(region: MemberService[]): Promise<MemberService> {
    const { primary } = await region[0]!.waitForStatus('a primary', s => s.primary !== null && s.verdict === 'healthy');
    return region.find(({ name }) => name === primary)!;
  }

  async function waitForRows(count: number): Promise<void> {
    for (const member of [...east, ...west])
      await until(
        `${count} rows at ${member.name}`,
        async () => (await queryMember(member, 'table t').catch(() => [])).length === count,
      );
    for (const [member] of [east, west]) await member!.waitForStatus('health', s => s.verdict === 'healthy');
  }

  it('G8: is followed by a former source that is on a higher timeline, and swaps back with all writes', async () => {
    await etcds[0]!.request(0, 'kv/deleterange', { key: btoa('/'), range_end: btoa('0') });
    const files = dirname(east[0]!.file);
    // `machine recover` reads these files, but an etcd without TLS does not use them.
    for (const name of ['ca.crt', 'machine.crt', 'machine.key']) writeFileSync(join(files, name), '');
    expectSuccess(await run(process.execPath, [UNDERSTUDY_BIN, 'machine', 'recover', '--files', files]));
    for (const member of east) member.start();
    await queryMember(await waitForPrimary(east), 'analyze');

    for (const flags of [['--dry-run'], []])
      expect(await demote(west, east, ...flags)).toMatchObject({
        code: 6,
        stderr: expect.stringContaining('a transaction committed here'),
      });
    expectSuccess(await demote(east, west));
    await waitForRows(1001);
    expectSuccess(await demote(west, east));
    expect(await east[0]!.operate('standby', 'promote', '--yes')).toMatchObject({
      code: 0,
      stdout: expect.stringContaining('nothing is lost.'),
    });
    await queryMember(await waitForPrimary(east), 'insert into t values (0)');
    await waitForRows(1002);
  });

  it('G8: a demoted cluster keeps the writes that its source was promoted without, until they are given up', async () => {
    expectSuccess(await west[0]!.operate('cluster', 'pause'));
    const { standby } = await west[0]!.waitForStatus('a leader', s => s.standby?.leader != null);
    const leader = west.find(({ name }) => name === standby!.leader)!;
    const [receiver] = await queryMember<{ pid: number }>(leader, 'select pid from pg_stat_wal_receiver');
    process.kill(receiver!.pid, 'SIGSTOP');
    await queryMember(await waitForPrimary(east), 'insert into t values (0)');
    expectSuccess(await demote(east, west));
    for (const member of east) await member.stop();
    await fenceServer(leader.data, 60_000);
    expectSuccess(await west[0]!.operate('cluster', 'resume'));
    await west[0]!.waitForStatus('the alarm', s => s.alarms.some(({ code }) => code === 'source-unreachable'));
    expectSuccess(await west[0]!.operate('standby', 'promote', '--yes', '--accept-data-loss'));

    for (const member of east) member.start();
    await east[0]!.waitForStatus('the alarm', s => s.alarms.some(({ code }) => code === 'source-diverged'));
    expect(await demote(east, west)).toMatchObject({ code: 6 });
    expectSuccess(await demote(east, west, '--accept-data-loss'));
    await waitForRows(1002);
  });

  it("G16: gives every member the source's access rules and settings", async () => {
    const rules = join(directory, 'rules');
    writeFileSync(rules, 'host all intern all reject\nhostssl all all all scram-sha-256\n');
    expectSuccess(await west[0]!.operate('config', 'access', 'set', rules));
    expectSuccess(await west[0]!.operate('config', 'set', 'timezone', 'Asia/Tokyo'));
    const both = "select from pg_hba_file_rules where user_name = '{intern}' and current_setting('timezone') ~ 'Tokyo'";
    for (const member of east) await until(member.name, async () => (await queryMember(member, both)).length > 0);
  });

  it.runIf(canUpgrade)(
    'is copied again on all machines after an upgrade of its source',
    { timeout: 300_000 },
    async () => {
      const upgrade = ['cluster', 'upgrade', '--postgres', '18', '--yes'] as const;
      expect(await west[0]!.operate(...upgrade)).toMatchObject({ code: 0, stderr: expect.stringContaining('standby') });
      await queryMember(await waitForPrimary(west), 'insert into t values (0)');
      await east[0]!.waitForStatus('the advice', s =>
        s.alarms.some(({ message }) => message.includes('--postgres 18')),
      );
      expect(await east[0]!.operate('standby', 'promote', '--yes')).toMatchObject({ code: 6 });
      expectSuccess(await east[0]!.operate(...upgrade));
      await waitForRows(1003);
    },
  );
});
