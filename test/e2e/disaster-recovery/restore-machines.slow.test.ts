// An in-place restore of a multi-machine cluster with durability quorum. cluster/member-services.slow.test.ts covers
// async.

import { chmodSync, mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { fenceServer } from '@understudy/postgres/instance';
import pg from 'pg';
import { expect, it, onTestFinished } from 'vitest';
import { UNDERSTUDY_BIN } from '../../support/cluster.ts';
import { EtcdCluster } from '../../support/etcd-fixture.ts';
import { type MemberService, MemberServiceFactory } from '../../support/member-services.ts';
import { expectSuccess, run } from '../../support/program.ts';
import { has } from '../../support/requirements.ts';

async function query({ port, secrets }: MemberService, sql: string): Promise<Record<string, unknown>[]> {
  const client = new pg.Client({ host: '127.0.0.1', port, user: 'postgres', password: secrets.superuser });
  await client.connect();
  return (await client.query(sql).finally(() => client.end())).rows;
}

it.runIf(has('etcd'))('a restore keeps the settings, and reaches a member that was down', async () => {
  const directory = mkdtempSync(join(tmpdir(), 'understudy-restore-machines-'));
  chmodSync(directory, 0o755);
  const etcd = await EtcdCluster.start(1);
  const services = await MemberServiceFactory.create(directory, etcd.endpoints, { provider: 'embedded' }, 'postgres');
  const write = (name: string) =>
    services.write(name, null, { initialMembers: 3, backups: { to: join(directory, 'archive') } });
  const [n1, n2, n3] = [await write('n1'), await write('n2'), await write('n3')];
  onTestFinished(async () => {
    for (const member of [n1, n2, n3]) await member.stop();
    for (const { data } of [n1, n2, n3]) await fenceServer(data, 60_000);
    await etcd.stop();
    rmSync(directory, { recursive: true, force: true, maxRetries: 5 });
  });
  for (const member of [n1, n2, n3]) member.start();
  await n1.waitForStatus('a base backup', s => s.verdict === 'healthy' && s.archive?.oldestAtMs != null);
  await query(n1, 'create table notes as select 1 as n');
  const moment = String((await query(n1, 'select clock_timestamp()::text as now'))[0]!['now']);
  await query(n1, 'insert into notes values (2)');
  expectSuccess(await n1.operate('config', 'set', 'timezone', 'Asia/Tokyo'));
  await n3.stop();

  expectSuccess(await run(process.execPath, [UNDERSTUDY_BIN, 'restore', '--config', n1.file, '--to', moment, '--yes']));
  await n1.waitForStatus('a synchronous replica', s => s.durability.cohort.includes('n2'));
  n3.start();
  await n1.waitForStatus('a healthy cluster', s => s.verdict === 'healthy');
  expectSuccess(await n1.operate('switchover', '--to', 'n3', '--yes'));
  expect(await query(n3, `select n, current_setting('timezone') as zone from notes`)).toEqual([
    { n: 1, zone: 'Asia/Tokyo' },
  ]);
});
