import { existsSync, readFileSync, statSync } from 'node:fs';
import { join } from 'node:path';
import pg from 'pg';
import { afterAll, beforeAll, describe, expect, it } from 'vitest';
import { UNDERSTUDY_BIN } from '../../support/cluster.ts';
import { DirectWriter } from '../../support/direct-writer.ts';
import { EtcdCluster } from '../../support/etcd-fixture.ts';
import { type MemberService, MemberServiceFactory } from '../../support/member-services.ts';
import { expectSuccess, run } from '../../support/program.ts';
import { DEBIAN_BIN, has } from '../../support/requirements.ts';
import { isSettled } from '../../support/settled.ts';
import { PASSWORD, UnmanagedCluster, type UnmanagedServer } from '../../support/unmanaged-cluster.ts';
import { until } from '../../support/wait.ts';

const APP = { host: '127.0.0.1', user: 'app', password: PASSWORD, database: 'shop' };

const STREAMS = "select application_name from pg_stat_replication where state = 'streaming' order by 1";

/**
 * Follows docs/operating/existing-servers.md on one machine: three manually configured servers, with an application
 * that writes continuously.
 */
describe.runIf(has('etcd', 'postgresql-15'))('a manually configured cluster', () => {
  let etcd: EtcdCluster;
  let unmanaged: UnmanagedCluster;
  let servers: UnmanagedServer[];
  let n1: MemberService;
  let n2: MemberService;
  let n3: MemberService;
  let writer: DirectWriter;

  beforeAll(async () => {
    [etcd, unmanaged] = await Promise.all([EtcdCluster.start(1), UnmanagedCluster.prepare()]);
    const services = await MemberServiceFactory.create(
      unmanaged.directory,
      etcd.endpoints,
      { provider: 'system', binDir: DEBIAN_BIN },
      'understudy',
    );
    const primary = await unmanaged.primary('alpha');
    servers = [
      primary,
      await unmanaged.replica('beta', primary, 'debian'),
      await unmanaged.replica('gamma', primary, 'plain'),
    ];
    [n1, n2, n3] = (await Promise.all(servers.map((server, i) => services.write(`n${i + 1}`, server)))) as [
      MemberService,
      MemberService,
      MemberService,
    ];
    writer = new DirectWriter(
      APP,
      servers.map(({ port }) => port),
    );
    await writer.start();
  });

  afterAll(async () => {
    await writer?.stop();
    for (const member of members()) await member?.stop();
    for (const server of servers ?? []) if (existsSync(join(server.data, 'postmaster.pid'))) unmanaged.stop(server);
    await etcd?.stop();
    unmanaged?.remove();
  });

  const members = (): MemberService[] => [n1, n2, n3];
  const serverOf = (member: MemberService): UnmanagedServer => servers[members().indexOf(member)]!;
  const memberNamed = (name: string | null): MemberService => members().find(member => member.name === name)!;
  const queryMember = async (member: MemberService, text: string): Promise<Record<string, unknown>[]> =>
    await unmanaged.asSuperuser(serverOf(member), async client => (await client.query(text)).rows);
  const pids = (): number[] => servers.map(server => unmanaged.pid(server));
  const inodes = (): number[] => servers.map(({ data }) => statSync(data).ino);

  it('is inspected first, without any change', async () => {
    const files = (): string[] =>
      servers.flatMap(({ config }) =>
        ['pg_hba.conf', 'postgresql.conf'].map(name => readFileSync(join(config, name), 'utf8')),
      );
    const before = files();
    const dryRun = await n1.adopt(['--dry-run']);
    expect(dryRun).toMatchObject({ code: 0 });
    expect(dryRun.stdout).toContain('It is a primary on timeline 1');
    expect(dryRun.stdout).toContain('Roles with MD5 passwords cannot log in through a router: legacy.');
    expect(dryRun.stdout).toContain('Replicas that stream from it: beta (127.0.0.1), gamma (127.0.0.1)');
    expect(dryRun.stdout).toContain('start.conf makes Debian start it at boot');
    const early = await n2.adopt();
    expect(early).toMatchObject({ code: 6 });
    expect(early.stderr).toContain('there is no cluster in etcd yet');
    expect(files()).toEqual(before);
    expect(await queryMember(n1, "select rolname from pg_roles where rolname like 'understudy%'")).toEqual([]);
    expect(existsSync(join(unmanaged.directory, 'n1', 'understudy'))).toBe(false);
  });

  it('is adopted under load with no restart, copy or error, and writes are protected from then on', async () => {
    const before = { pids: pids(), inodes: inodes() };
    expectSuccess(await n1.adopt());
    n1.start();
    const alone = await n1.waitForStatus('a primary', ({ primary }) => primary === 'n1');
    expect(alone.durability.protected).toBe(false);
    // If the command is interrupted at any point, running it again completes the adoption.
    await n2.adoptInterrupted();
    await Promise.all(
      [n2, n3].map(async member => {
        expectSuccess(await member.adopt());
        member.start();
      }),
    );
    const status = await n1.waitForStatus(
      'protected writes',
      ({ verdict, durability }) => verdict === 'healthy' && durability.cohort.length === 2,
    );
    expect(status.durability).toMatchObject({ acks: 1, protected: true });
    await writer.waitForWrites(200);
    expect(writer.errors).toEqual([]);
    expect({ pids: pids(), inodes: inodes() }).toEqual(before);
    const slots = await queryMember(n1, 'select slot_name from pg_replication_slots order by 1');
    expect(slots.map(({ slot_name }) => slot_name)).toEqual(['understudy_n2', 'understudy_n3']);
    const legacy = new pg.Client({ ...APP, user: 'legacy', port: n1.port });
    await legacy.connect();
    await legacy.end();
    expect(readFileSync(join(serverOf(n1).config, 'start.conf'), 'utf8')).toContain('disabled');
  });

  it('applies pending settings in a rolling restart', async () => {
    const waiting = await n1.waitForStatus('pending settings', status =>
      status.members.every(m => (m.pendingRestart ?? []).length > 0),
    );
    expect(waiting.members[0]!.pendingRestart).toContain('wal_level');
    expectSuccess(await n1.operate('cluster', 'restart', '--yes'));
    const after = await n1.waitForStatus(
      'no pending settings',
      ({ verdict, members: all }) => verdict === 'healthy' && all.every(m => !m.pendingRestart?.length),
    );
    expect(after.primary).not.toBe('n1');
    const text =
      "select current_setting('wal_level') as w, current_setting('shared_buffers') as b, current_setting('work_mem') as m";
    for (const member of members())
      expect(await queryMember(member, text)).toEqual([{ w: 'logical', b: '32MB', m: '5MB' }]);
    await writer.waitForWrites(50);
  });

  it('survives the death of its primary, which rejoins with its existing data directory', async () => {
    const { primary } = await n1.waitForStatus('a healthy cluster', ({ verdict }) => verdict === 'healthy');
    const before = inodes();
    process.kill(unmanaged.pid(serverOf(memberNamed(primary))), 'SIGKILL');
    const after = await n1.waitForStatus(
      'another primary',
      status => status.verdict === 'healthy' && status.primary !== primary && status.durability.cohort.length === 2,
    );
    await writer.waitForWrites(50);
    expect(inodes()).toEqual(before);
    expect(await writer.findLostRows(memberNamed(after.primary).port)).toEqual([]);
  });

  it('is released: the servers continue as a plain primary and replicas, without a restart', async () => {
    const { primary } = await n1.waitForStatus('a settled cluster', isSettled);
    const plan = await n1.operate('cluster', 'release', '--dry-run');
    expect(plan.stdout).toContain(`${primary} becomes a plain primary`);
    const before = { pids: pids(), errors: writer.errors.length };
    expectSuccess(await n1.operate('cluster', 'release', '--yes'));
    for (const member of members()) expect(await member.ended).toMatchObject({ code: 0 });
    const primaryMember = memberNamed(primary);
    const followers = members().filter(member => member !== primaryMember);
    // A replica may report that it is streaming while the primary still shows it as catching up.
    const streams = await until('both replicas stream', async () => {
      const rows = await queryMember(primaryMember, STREAMS);
      return followers.every(({ name }) => rows.some(row => row['application_name'] === name)) ? rows : null;
    });
    expect(streams).toEqual(followers.map(({ name }) => ({ application_name: name })));
    expect(await queryMember(primaryMember, "select current_setting('synchronous_standby_names') as s")).toEqual([
      { s: '' },
    ]);
    for (const member of members()) {
      const { config, data } = serverOf(member);
      expect(readFileSync(join(config, 'postgresql.conf'), 'utf8')).not.toContain('>>> Understudy');
      expect(existsSync(join(data, 'understudy.conf'))).toBe(false);
      expect(await queryMember(member, 'select * from pg_hba_file_rules where error is not null')).toEqual([]);
    }
    expect(readFileSync(join(serverOf(n1).config, 'start.conf'), 'utf8')).toContain('auto');
    await writer.waitForWrites(100);
    expect({ pids: pids(), errors: writer.errors.length }).toEqual(before);
    // The tools that originally set up the cluster still work with it.
    const restarted = followers[0]!;
    unmanaged.stop(serverOf(restarted));
    unmanaged.start(serverOf(restarted));
    await until('the replica streams again', async () => (await queryMember(primaryMember, STREAMS)).length === 2);
    expect(await writer.findLostRows(primaryMember.port)).toEqual([]);
    const again = await run(process.execPath, [UNDERSTUDY_BIN, 'member', '--config', restarted.file], {
      env: { NO_COLOR: '1' },
    });
    expect(again).toMatchObject({ code: 6, stderr: expect.stringContaining('The cluster shop was released') });
  });

  it('can be adopted again', async () => {
    const roles = await Promise.all(
      members().map(async member => (await queryMember(member, 'select pg_is_in_recovery() as r'))[0]!['r']),
    );
    const primaryMember = members()[roles.indexOf(false)]!;
    const follower = members().find(member => member !== primaryMember)!;
    for (const member of [primaryMember, follower]) {
      expectSuccess(await member.adopt());
      member.start();
    }
    const status = await primaryMember.waitForStatus('protected writes', ({ durability }) => durability.protected);
    expect(status.primary).toBe(primaryMember.name);
    expect(status.members.map(({ id }) => id).toSorted()).toEqual([primaryMember.name, follower.name].toSorted());
    await writer.waitForWrites(50);
    expect(await writer.findLostRows(primaryMember.port)).toEqual([]);
  });
});
