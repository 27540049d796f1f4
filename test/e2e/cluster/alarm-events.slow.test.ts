import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import pg from 'pg';
import { expect, it, onTestFinished } from 'vitest';
import { TestCluster } from '../../support/cluster.ts';
import { startLocalMembers } from '../../support/local-members.ts';
import { expectSuccess } from '../../support/program.ts';
import { has } from '../../support/requirements.ts';
import { until } from '../../support/wait.ts';

async function start(...options: string[]): Promise<TestCluster> {
  const cluster = await TestCluster.prepare();
  onTestFinished(() => cluster.destroy());
  expectSuccess(await cluster.up('--replicas', '1', ...options));
  return cluster;
}

async function connect(cluster: TestCluster, role: string): Promise<pg.Client> {
  const client = new pg.Client((await cluster.command('url', '--role', role)).stdout.trim());
  client.on('error', () => undefined);
  await client.connect();
  onTestFinished(() => client.end());
  return client;
}

async function listAlarmEvents(cluster: Pick<TestCluster, 'command'>): Promise<readonly string[]> {
  const { stdout } = await cluster.command('events', '--json', '--limit', '2000');
  return stdout
    .trim()
    .split('\n')
    .map(line => JSON.parse(line))
    .flatMap(({ kind, inputs }) => (kind.startsWith('alarm') ? `${inputs.code} ${inputs.ending ?? 'begins'}` : []));
}

const whenEnded = (cluster: Pick<TestCluster, 'command'>, code: string) =>
  until('the end of the alarm', async () => (await listAlarmEvents(cluster)).includes(`${code} cleared`), 60_000);

it('G14: an alarm has one event for its beginning and one for its end, across restarts of all processes', async () => {
  const cluster = await start();
  const replica = await connect(cluster, 'replica');
  await replica.query('SELECT pg_wal_replay_pause()');
  const { supervisorPid } = await cluster.waitForStatus('the alarm', ({ alarms }) => alarms.length > 0);
  expect(await listAlarmEvents(cluster)).toEqual(['replica-unused begins']);
  process.kill(supervisorPid, 'SIGKILL');
  await until('the exit', () =>
    cluster.status().then(
      () => false,
      () => true,
    ),
  );
  await cluster.up();
  await cluster.waitForStatus('the alarm', ({ alarms }) => alarms.length > 0);
  await (await connect(cluster, 'replica')).query('SELECT pg_wal_replay_resume()');
  await whenEnded(cluster, 'replica-unused');
  expect(await listAlarmEvents(cluster)).toEqual(['replica-unused begins', 'replica-unused cleared']);
});

it('G14: status says that writes fail while the transaction IDs have run out', async () => {
  const cluster = await start();
  const [client, holder] = [await connect(cluster, 'primary'), await connect(cluster, 'primary')];
  await client.query('CREATE TABLE old (n int)');
  // The lock keeps autovacuum from freezing the table, which seems two billion transactions old.
  await holder.query('BEGIN; LOCK old IN SHARE UPDATE EXCLUSIVE MODE');
  const xid = `((pg_current_xact_id()::text::int8 + 2147483648 + 2000000) % 4294967296)::text::xid`;
  await client.query(`UPDATE pg_class SET relfrozenxid = ${xid} WHERE relname = 'old';
    UPDATE pg_database SET datfrozenxid = (${xid}::text::int8 - 1)::text::xid WHERE datname = current_database()`);
  await client.query('VACUUM pg_am');
  await expect(client.query('INSERT INTO old VALUES (1)')).rejects.toThrow('wraparound');
  const status = await cluster.waitForStatus('the alarm', ({ alarms }) => alarms.length > 0, 30_000);
  expect(status).toMatchObject({ verdict: 'degraded', summary: expect.stringContaining('WRITES FAIL') });
  await holder.query('ROLLBACK');
  await client.query('VACUUM');
  await whenEnded(cluster, 'transaction-ids-exhausted');
  await client.query('INSERT INTO old VALUES (1)');
});

it("G14: a new cluster's archive is never failing while its server starts", async () => {
  const cluster = await TestCluster.prepare();
  onTestFinished(() => cluster.destroy());
  const started = cluster.up('--replicas', '1', '--backups-to', `${cluster.parent}/archive`);
  const failures = new Set<string | null>();
  await until('archiving', async () => {
    const archive = (await cluster.status().catch(() => null))?.archive;
    if (archive?.state === 'failing') failures.add(archive.why);
    return archive?.state === 'archiving';
  });
  expectSuccess(await started);
  expect([...failures]).toEqual([]);
  expect(await listAlarmEvents(cluster)).toEqual([]);
});

it.runIf(has('etcd'))("G14: on several machines, each member's log has an alarm once", async () => {
  const members = await startLocalMembers(['n1', 'n2']);
  const { primary, term } = await members[0]!.waitForStatus('the primary', () => true);
  const replica = members.find(({ name }) => name !== primary)!;
  const { agentPid } = (await replica.waitForStatus('the agent', () => true)).members.find(
    ({ id }) => id === replica.name,
  )!;
  // Only the supervisor on that machine sees this problem.
  const promise = join(replica.data, '..', 'promise.json');
  writeFileSync(promise, 'damaged');
  process.kill(agentPid!, 'SIGKILL');
  for (const member of members) await member.waitForStatus('the alarm', ({ alarms }) => alarms.length > 0);
  writeFileSync(promise, JSON.stringify({ term }));
  for (const member of members) {
    const cluster = { command: (...args: string[]) => member.operate(...args) };
    await whenEnded(cluster, 'agent-failing');
    expect(await listAlarmEvents(cluster)).toEqual(['agent-failing begins', 'agent-failing cleared']);
  }
});
