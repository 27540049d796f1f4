import { chmodSync, existsSync, mkdtempSync, readFileSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { fenceServer } from '@understudy/postgres/instance';
import { afterAll, beforeAll, describe, expect, it } from 'vitest';
import { DirectWriter } from '../../support/direct-writer.ts';
import { EtcdCluster } from '../../support/etcd-fixture.ts';
import { type MemberService, MemberServiceFactory } from '../../support/member-services.ts';
import { expectSuccess } from '../../support/program.ts';
import { has } from '../../support/requirements.ts';

/** Uses the embedded PostgreSQL 18, in a cluster created by Understudy with TLS between its members. */
describe.runIf(has('etcd'))('a cluster created by Understudy', () => {
  const directory = mkdtempSync(join(tmpdir(), 'understudy-release-'));
  let etcd: EtcdCluster;
  let members: MemberService[] = [];
  let writer: DirectWriter | null = null;

  beforeAll(async () => {
    chmodSync(directory, 0o755);
    etcd = await EtcdCluster.start(1);
    const services = await MemberServiceFactory.create(directory, etcd.endpoints, { provider: 'embedded' }, 'postgres');
    await services.useTls();
    members = [await services.write('n1', null), await services.write('n2', null)];
    for (const member of members) member.start();
    await members[0]!.waitForStatus(
      'a healthy cluster',
      ({ verdict, members: all }) => verdict === 'healthy' && all.length === 2,
    );
  });

  afterAll(async () => {
    await writer?.stop();
    for (const member of members) await member.stop();
    for (const { data } of members) await fenceServer(data, 60_000);
    await etcd?.stop();
    rmSync(directory, { recursive: true, force: true, maxRetries: 5 });
  });

  const postmasters = (): string[] =>
    members.map(({ data }) => readFileSync(join(data, 'postmaster.pid'), 'utf8').split('\n')[0]!);

  it('is released without a restart, and adopted again', async () => {
    const [n1] = members as [MemberService];
    const { superuser } = n1.secrets;
    const login = { host: '127.0.0.1', user: 'postgres', password: superuser, database: 'postgres' };
    const { primary } = await n1.waitForStatus('protected writes', ({ durability }) => durability.protected);
    const primaryMember = members.find(({ name }) => name === primary)!;
    const follower = members.find(member => member !== primaryMember)!;
    writer = new DirectWriter(
      login,
      [primaryMember, follower].map(({ port }) => port),
    );
    await writer.start();
    const before = postmasters();
    expectSuccess(await n1.operate('cluster', 'release', '--yes'));
    for (const member of members) expect(await member.ended).toMatchObject({ code: 0 });
    for (const { data } of members) {
      const config = readFileSync(join(data, 'postgresql.conf'), 'utf8');
      expect(config).toContain("max_connections = '200'");
      expect(config).not.toContain("'understudy");
      expect(existsSync(join(data, 'understudy.conf'))).toBe(false);
    }
    await writer.waitForWrites(100);

    for (const member of [primaryMember, follower]) {
      expectSuccess(await member.adopt([], { PGPASSWORD: superuser }));
      member.start();
    }
    const after = await primaryMember.waitForStatus('protected writes', ({ durability }) => durability.protected);
    expect(after.primary).toBe(primary);
    await writer.waitForWrites(50);
    expect(postmasters()).toEqual(before);
    expect(writer.errors).toEqual([]);
    expect(await writer.findLostRows(primaryMember.port)).toEqual([]);
  });
});
