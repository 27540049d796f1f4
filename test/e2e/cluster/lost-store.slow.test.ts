// A cluster whose store is lost is never replaced by an empty one.

import { chmodSync, existsSync, mkdtempSync, renameSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { fenceServer } from '@understudy/postgres/instance';
import pg from 'pg';
import { expect, it, onTestFinished } from 'vitest';
import { TestCluster, UNDERSTUDY_BIN } from '../../support/cluster.ts';
import { EtcdCluster } from '../../support/etcd-fixture.ts';
import { type MemberService, MemberServiceFactory } from '../../support/member-services.ts';
import { expectSuccess, run } from '../../support/program.ts';
import { has } from '../../support/requirements.ts';

it('`up` creates nothing in a directory that has lost its state and its members', async () => {
  const cluster = await TestCluster.start({ replicas: 1 });
  onTestFinished(() => cluster.destroy());
  expectSuccess(await cluster.command('down'));
  for (const name of ['state.json', 'members']) renameSync(join(cluster.data, name), join(cluster.parent, name));
  expect(await cluster.up()).toMatchObject({ code: 1, stderr: expect.stringContaining('state.json') });
  expect(existsSync(join(cluster.data, 'members', 'n1'))).toBe(false);
});

it.runIf(has('etcd'))('a member with an empty disk runs no initdb when etcd is empty too', async () => {
  const directory = mkdtempSync(join(tmpdir(), 'understudy-lost-store-'));
  chmodSync(directory, 0o755);
  const etcd = await EtcdCluster.start(1);
  const services = await MemberServiceFactory.create(directory, etcd.endpoints, { provider: 'embedded' }, 'postgres');
  const n1 = await services.write('n1', null, { initialMembers: 2 });
  const n2 = await services.write('n2', null, { initialMembers: 2 });
  onTestFinished(async () => {
    for (const member of [n1, n2]) await member.stop();
    for (const { data } of [n1, n2]) await fenceServer(data, 60_000);
    await etcd.stop();
    rmSync(directory, { recursive: true, force: true, maxRetries: 5 });
  });
  const query = async ({ port, secrets }: MemberService, sql: string): Promise<unknown[]> => {
    const client = new pg.Client({ host: '127.0.0.1', port, user: 'postgres', password: secrets.superuser });
    await client.connect();
    return (await client.query(sql).finally(() => client.end())).rows;
  };
  for (const member of [n1, n2]) member.start();
  await n1.waitForStatus('a healthy cluster', ({ verdict, members }) => verdict === 'healthy' && members.length === 2);
  await query(n1, `create table notes as select 'kept' as note`);
  for (const member of [n2, n1]) await member.stop();

  await etcd.request(0, 'kv/deleterange', { key: btoa('/'), range_end: btoa('0') });
  rmSync(join(dirname(n2.file), 'understudy'), { recursive: true });
  n2.start();
  await n2.waitForStatus('the alarm', ({ alarms }) => alarms.some(({ code }) => code === 'creation-waits'));
  n1.start();
  expect(await n1.ended).toMatchObject({ code: 6, stderr: expect.stringContaining('When etcd is lost') });
  expect(existsSync(n2.data)).toBe(false);

  // `machine recover` reads these files, but an etcd without TLS does not use them.
  for (const name of ['ca.crt', 'machine.crt', 'machine.key']) writeFileSync(join(dirname(n1.file), name), '');
  expectSuccess(await run(process.execPath, [UNDERSTUDY_BIN, 'machine', 'recover', '--files', dirname(n1.file)]));
  n1.start();
  // The lost disk may have had commits that n1 lacks, so the operator has to decide.
  await n1.waitForStatus('the alarm', ({ alarms }) => alarms.some(({ code }) => code === 'election-needs-members'));
  expectSuccess(await n1.operate('failover', '--accept-data-loss', '--yes'));
  await n1.waitForStatus('a healthy cluster', ({ verdict }) => verdict === 'healthy');
  expect(await query(n2, 'select note from notes')).toEqual([{ note: 'kept' }]);
});
