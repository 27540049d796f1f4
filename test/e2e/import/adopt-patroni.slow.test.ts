import { chmodSync, mkdtempSync, readFileSync, rmSync, statSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { afterAll, beforeAll, describe, expect, it } from 'vitest';
import { PATRONI_PASSWORD } from '../../../bench/failover/patroni-config.ts';
import { DirectWriter } from '../../support/direct-writer.ts';
import { EtcdCluster } from '../../support/etcd-fixture.ts';
import { type MemberService, MemberServiceFactory } from '../../support/member-services.ts';
import { PatroniCluster } from '../../support/patroni.ts';
import { expectSuccess } from '../../support/program.ts';
import { DEBIAN_BIN, has } from '../../support/requirements.ts';

const LOGIN = { host: '127.0.0.1', user: 'postgres', password: PATRONI_PASSWORD, database: 'postgres' };

/** Follows the steps in docs/operating/existing-servers.md for a cluster that Patroni manages. */
describe.runIf(has('etcd', 'patroni', 'patronictl', 'postgresql-15'))('a cluster that Patroni manages', () => {
  const directory = mkdtempSync(join(tmpdir(), 'understudy-adopt-'));
  let etcd: EtcdCluster;
  let patroni: PatroniCluster;
  let members: MemberService[] = [];
  let writer: DirectWriter;

  beforeAll(async () => {
    chmodSync(directory, 0o755);
    etcd = await EtcdCluster.start(1);
    patroni = await PatroniCluster.start(new URL(etcd.endpoints[0]!).host, ['p1', 'p2']);
    const services = await MemberServiceFactory.create(
      directory,
      etcd.endpoints,
      { provider: 'system', binDir: DEBIAN_BIN },
      'understudy',
    );
    members = await Promise.all(
      patroni.nodes.map(({ directory: home, port }, i) =>
        services.write(`n${i + 1}`, { data: join(home, 'data'), port }),
      ),
    );
    writer = new DirectWriter(
      LOGIN,
      members.map(({ port }) => port),
    );
    await writer.start();
  });

  afterAll(async () => {
    await writer?.stop();
    for (const member of members) await member.stop();
    await patroni?.remove();
    await etcd?.stop();
    rmSync(directory, { recursive: true, force: true });
  });

  const serverIdentity = ({ data }: MemberService): unknown => ({
    postmaster: readFileSync(join(data, 'postmaster.pid'), 'utf8').split('\n')[0],
    inode: statSync(data).ino,
  });

  it('is refused while Patroni is active, and adopted in place once Patroni is paused and stopped', async () => {
    const [n1, n2] = members as [MemberService, MemberService];
    const password = { PGPASSWORD: PATRONI_PASSWORD };
    const busy = await n1.adopt([], password);
    expect(busy).toMatchObject({ code: 6 });
    expect(busy.stdout).toContain('patronictl pause --wait');

    const before = members.map(serverIdentity);
    expect(await patroni.patronictl('pause', '--wait')).toMatchObject({ code: 0 });
    await patroni.stopPatroni();
    for (const member of [n1, n2]) {
      expectSuccess(await member.adopt([], password));
      member.start();
      await n1.waitForStatus(`${member.name} running`, status =>
        status.members.some(m => m.id === member.name && m.state === 'running'),
      );
    }
    await n1.waitForStatus(
      'protected writes',
      ({ verdict, durability }) => verdict === 'healthy' && durability.protected,
    );
    await writer.waitForWrites(100);
    expect(writer.errors).toEqual([]);
    expect(members.map(serverIdentity)).toEqual(before);
    expectSuccess(await n1.operate('switchover', '--yes'));
    await writer.waitForWrites(50);
    expect(await writer.findLostRows(n2.port)).toEqual([]);
  });
});
