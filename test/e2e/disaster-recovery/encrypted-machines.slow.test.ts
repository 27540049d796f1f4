// Three members share an encrypted bucket while their key files are changed one after another.

import { chmodSync, mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { fenceServer } from '@understudy/postgres/instance';
import pg from 'pg';
import { expect, it, onTestFinished } from 'vitest';
import { createKey, writeKeyFile } from '../../../packages/archive/test/key-file.ts';
import { startS3TestServer } from '../../../packages/archive/test/s3-server.ts';
import { openRawStorage } from '../../../packages/archive/test/storage-contract.ts';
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

it.runIf(has('etcd', 'micromamba'))('each primary continues the archive, also one that names no key', async () => {
  const directory = mkdtempSync(join(tmpdir(), 'understudy-encrypted-machines-'));
  chmodSync(directory, 0o755);
  const etcd = await EtcdCluster.start(1);
  const store = await startS3TestServer(join(directory, 'buckets'));
  const services = await MemberServiceFactory.create(directory, etcd.endpoints, { provider: 'embedded' }, 'postgres');
  const [to, oldKey, newKey] = [store.address('shop'), await createKey(), await createKey()];
  const write = (name: string, backups: object) => services.write(name, null, { initialMembers: 3, backups });
  const n1 = await write('n1', { to, keyFile: writeKeyFile(directory, 'n1.key', oldKey) });
  const n2 = await write('n2', { to, keyFile: writeKeyFile(directory, 'n2.key', oldKey) });
  const n3 = await write('n3', {});
  onTestFinished(async () => {
    for (const member of [n1, n2, n3]) await member.stop();
    for (const { data } of [n1, n2, n3]) await fenceServer(data, 60_000);
    await etcd.stop();
    await store.close();
    rmSync(directory, { recursive: true, force: true, maxRetries: 5 });
  });
  async function writeOn(member: MemberService, sql: string): Promise<void> {
    const { primary } = await member.waitForStatus('a healthy cluster', s => s.verdict === 'healthy');
    if (primary !== member.name) expectSuccess(await member.operate('switchover', '--to', member.name, '--yes'));
    await query(member, sql);
    const nowMs = Date.now();
    await member.waitForStatus('archived WAL', ({ archive }) => !!archive?.oldestAtMs && archive.newestAtMs! > nowMs);
  }
  for (const member of [n1, n2, n3]) member.start();
  await writeOn(n1, 'create table notes as select 1 as n');
  writeKeyFile(directory, 'n1.key', oldKey, newKey);
  await writeOn(n1, 'insert into notes values (2)');
  await writeOn(n3, 'insert into notes values (3)');
  await writeOn(n2, 'insert into notes values (4)');
  const moment = String((await query(n2, 'select clock_timestamp()::text as now'))[0]!['now']);
  writeKeyFile(directory, 'n2.key', oldKey, newKey);
  await writeOn(n2, 'insert into notes values (5)');

  const restore = [UNDERSTUDY_BIN, 'restore', '--config', n2.file, '--to', moment, '--yes'];
  const { AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY } = process.env;
  expectSuccess(await run(process.execPath, restore, { env: { AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY } }));
  await writeOn(n2, 'insert into notes values (6)');
  expect(await query(n2, 'select array_agg(n order by n) as ns from notes')).toEqual([{ ns: [1, 2, 3, 4, 6] }]);
  for (const member of [n1, n3, n2]) await member.stop();
  const bucket = openRawStorage(to);
  for (const { name } of await bucket.list('')) expect(String(await bucket.read(name))).toMatch(/^age-encryption/);
});
