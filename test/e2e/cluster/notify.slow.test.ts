import { once } from 'node:events';
import { appendFileSync, chmodSync, mkdtempSync, rmSync } from 'node:fs';
import { createServer } from 'node:http';
import type { AddressInfo } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { json } from 'node:stream/consumers';
import { fenceServer } from '@understudy/postgres/instance';
import { expect, it, onTestFinished } from 'vitest';
import { TestCluster } from '../../support/cluster.ts';
import { EtcdCluster } from '../../support/etcd-fixture.ts';
import { MemberServiceFactory } from '../../support/member-services.ts';
import { expectSuccess } from '../../support/program.ts';
import { has } from '../../support/requirements.ts';
import { until } from '../../support/wait.ts';

/** While `isSilent`, the receiver reads each request and does not answer. */
async function startReceiver() {
  const receiver = { url: '', isSilent: false, messages: [] as Record<string, string>[] };
  const server = createServer((request, response) => {
    void json(request).then(body => receiver.messages.push(body as never) && (receiver.isSilent || response.end()));
  });
  await once(server.listen(0, '127.0.0.1'), 'listening');
  onTestFinished(() => server.close().closeAllConnections());
  receiver.url = `http://127.0.0.1:${(server.address() as AddressInfo).port}/hook-secret`;
  const waitFor = (kind: string) => until(kind, () => receiver.messages.find(each => each['kind'] === kind));
  return Object.assign(receiver, { waitFor });
}

it('a webhook hears of an alarm, its end and a new primary, and cannot hold up a failover', async () => {
  const receiver = await startReceiver();
  const cluster = await TestCluster.start({ notify: { url: receiver.url } });
  onTestFinished(() => cluster.destroy());
  expectSuccess(await cluster.command('notify', 'test'));
  expect(receiver.messages).toMatchObject([{ kind: 'test' }]);
  appendFileSync(join(cluster.memberDirectory('n2'), 'data', 'pg_hba.conf'), 'host all outsider all reject\n');
  expect(await receiver.waitFor('alarm')).toMatchObject({
    code: 'access-differs',
    text: expect.stringContaining('pg_hba.conf'),
  });
  appendFileSync(join(cluster.parent, 'rules'), 'host all all all scram-sha-256\n');
  expectSuccess(await cluster.command('config', 'access', 'set', 'rules'));
  await receiver.waitFor('alarm-cleared');
  receiver.isSilent = true;
  await cluster.killPrimary();
  expect((await receiver.waitFor('primary-changed'))['member']).toBe((await cluster.waitUntilHealthy()).primary);
  await cluster.killPrimary();
  for (const command of [
    ['config', 'get'],
    ['status', '--json'],
    ['events', '--verbose'],
  ])
    expect((await cluster.command(...command)).stdout).not.toContain('hook-secret');
});

it.runIf(has('etcd'))(
  'on several machines, one member sends a message, also if the first is lost',
  async () => {
    const receiver = await startReceiver();
    const parent = mkdtempSync(join(tmpdir(), 'understudy-notify-'));
    chmodSync(parent, 0o755);
    const etcd = await EtcdCluster.start(1);
    const services = await MemberServiceFactory.create(parent, etcd.endpoints, { provider: 'embedded' }, 'postgres');
    const write = (name: string) => services.write(name, null, { initialMembers: 3, notify: { url: receiver.url } });
    const members = [await write('n1'), await write('n2'), await write('n3')] as const;
    onTestFinished(async () => {
      await Promise.all(members.map(member => member.stop()));
      for (const { data } of members) await fenceServer(data, 60_000);
      await etcd.stop();
      rmSync(parent, { recursive: true, force: true, maxRetries: 5 });
    });
    for (const member of members) member.start();
    const { primary } = await members[0].waitForStatus(
      'health',
      s => s.verdict === 'healthy' && s.members.length === 3,
    );
    if (primary !== 'n1') expectSuccess(await members[0].operate('switchover', '--to', 'n1', '--yes'));
    await members[0].stop('SIGKILL');
    await fenceServer(members[0].data, 60_000);
    const listChanges = () =>
      receiver.messages.filter(({ kind, member }) => kind === 'primary-changed' && member !== 'n1');
    const { id } = await until('the message', () => listChanges()[0]);
    await until('the last member has heard of the delivery', async () =>
      (await members[2].operate('events', '--verbose', '--json')).stdout.includes(id!),
    );
    expect(listChanges()).toHaveLength(1);
  },
  240_000,
);
