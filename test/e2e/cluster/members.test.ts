import { existsSync } from 'node:fs';
import { join } from 'node:path';
import { afterAll, beforeAll, describe, expect, it } from 'vitest';
import { primaryOf, TestCluster } from '../../support/cluster.ts';
import { expectSuccess } from '../../support/program.ts';
import { until } from '../../support/wait.ts';

describe('adding and removing members', () => {
  let cluster: TestCluster;

  beforeAll(async () => {
    cluster = await TestCluster.start({ replicas: 1 });
    const client = cluster.client();
    await client.connect();
    await client.query('create table counters(id int primary key, value int)');
    await client.query('insert into counters select i, 0 from generate_series(1, 1000) i');
    await client.end();
  });
  afterAll(() => cluster.destroy());

  it('adds a synchronous standby, and removes it with its directory', async () => {
    const added = await cluster.command('replica', 'add', '--json');
    expect([added.code, JSON.parse(added.stdout).member]).toEqual([0, 'n3']);
    const grown = await cluster.waitForStatus('n3 in the cohort', s => s.durability.cohort.includes('n3'));
    expect(grown.members.map(m => m.id)).toEqual(['n1', 'n2', 'n3']);

    const removed = await cluster.command('replica', 'remove', 'n3');
    expect(removed.code).toBe(0);
    const shrunk = await cluster.waitUntilHealthy();
    expect(shrunk.members.map(m => m.id)).toEqual(['n1', 'n2']);
    await until("the member's directory is removed", () =>
      existsSync(join(cluster.data, 'members', 'n3')) ? null : true,
    );
  });

  it('refuses to remove the primary or an unknown member', async () => {
    const primary = await cluster.command('replica', 'remove', 'n1');
    expect([primary.code, primary.stderr]).toEqual([6, expect.stringContaining('because it is the primary')]);
    const unknownMember = await cluster.command('replica', 'remove', 'n9');
    expect([unknownMember.code, unknownMember.stderr]).toEqual([2, expect.stringContaining('There is no member n9')]);
  });

  it('G8: the last running server is not wiped, and a paused cluster recovers only when it is resumed', async () => {
    const before = await cluster.waitUntilHealthy();
    expectSuccess(await cluster.command('cluster', 'pause'));
    process.kill(primaryOf(before).postmasterPid!, 'SIGKILL');
    await cluster.waitForStatus('the crash is noticed', s => s.verdict === 'no-primary');
    for (const operation of ['rebuild', 'remove'])
      expect(await cluster.command('replica', operation, 'n2', '--yes'), operation).toMatchObject({ code: 6 });
    const { term, members } = await cluster.status();
    expect([term, ...members.map(m => m.postmasterPid)]).toEqual([before.term, null, before.members[1]!.postmasterPid]);
    expectSuccess(await cluster.command('cluster', 'resume'));
    await cluster.waitUntilHealthy();
    const pool = cluster.pool(1);
    expect((await pool.query('table counters').finally(() => pool.end())).rowCount).toBe(1000);
  });
});
