import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import pg from 'pg';
import { afterAll, beforeAll, describe, expect, it } from 'vitest';
import { CpuCap } from '../../../bench/lib/cpu-cap.ts';
import type { StatusDocument } from '../../../packages/server/src/api/types.ts';
import { TestCluster } from '../../support/cluster.ts';
import { reportMissing } from '../../support/requirements.ts';
import { until } from '../../support/wait.ts';

const CLIENTS = 12;
/** Takes some milliseconds of a server's CPU. */
const WORK = 'SELECT count(*) + $1::int FROM generate_series(1, 40000)';

function canCapCpu(): boolean {
  try {
    void CpuCap.create('probe', 1).remove();
    return true;
  } catch {
    return reportMissing(['a cgroup with the cpu controller']);
  }
}

describe.runIf(canCapCpu())('G14: status names the resource that is capped', () => {
  let cluster: TestCluster;

  beforeAll(async () => {
    cluster = await TestCluster.prepare();
    writeFileSync(join(cluster.parent, 'understudy.yaml'), JSON.stringify({ proxy: { roleConnections: { few: 1 } } }));
    expect(await cluster.up('--replicas', '1')).toMatchObject({ code: 0 });
    const client = cluster.client();
    await client.connect();
    await client.query("CREATE TABLE t (i bigint); CREATE ROLE few LOGIN PASSWORD 'few'; GRANT ALL ON t TO few");
    await client.end();
  });
  afterAll(() => cluster.destroy());

  const postmasterOf = (role: string) => (status: StatusDocument) =>
    status.members.find(member => member.role === role)!.postmasterPid;

  it.each([
    ['routers', ({ router }: StatusDocument) => router.pid, "SELECT $1::int, repeat('x', 200000)", 'add proxies'],
    ['replicas', postmasterOf('replica'), WORK, 'add a replica'],
    ['primary-writes', postmasterOf('primary'), `INSERT INTO t ${WORK}`, 'replicas will not help'],
    // Each of these reads takes longer than the time over which the load is averaged.
    [
      'replicas',
      postmasterOf('primary'),
      `${WORK}, generate_series(1, 50) g, (SELECT FROM pg_locks LIMIT 1) l`,
      'Reads on the primary',
    ],
    ['pool', () => null, 'INSERT INTO t SELECT $1::int FROM pg_sleep(0.2)', 'raise proxy.poolSize'],
  ])('%s', async (resource, findPid, sql, advice) => {
    const pid = findPid(await cluster.waitForStatus('no limit', ({ limit }) => limit === undefined));
    const url = new URL(cluster.url);
    if (resource === 'pool') [url.username, url.password] = ['few', 'few'];
    const clients = Array.from({ length: CLIENTS }, () => new pg.Client({ connectionString: url.href }));
    await Promise.all(clients.map(client => client.connect()));
    const cap = CpuCap.create(resource, 0.05);
    let isRunning = true;
    // The parameter keeps the router from sharing one execution among the clients.
    const load = Promise.all(
      clients.map(async (client, i) => {
        while (isRunning) await client.query(sql, [i]);
      }),
    );
    try {
      if (pid !== null) cap.addProcess(pid);
      // The first seconds show the start of the load, which on a busy machine can be slow anywhere.
      let polls = 0;
      await cluster.waitForStatus('a steady limit', ({ limit }) => {
        polls = limit?.resource === resource ? polls + 1 : 0;
        return polls >= 20;
      });
      await until('the sentence', async () => {
        const { stdout } = await cluster.command('status');
        return stdout.replaceAll('\n', ' ').includes(advice) || null;
      });
      await until('the utilization', async () => {
        const metrics = await (await fetch(`http://127.0.0.1:${cluster.httpPort}/metrics`)).text();
        const utilization = Number(/^understudy_router_event_loop_utilization_ratio (.+)/m.exec(metrics)![1]);
        return utilization >= 0.9 === (resource === 'routers') || null;
      });
    } finally {
      isRunning = false;
      await cap.remove();
      await load.finally(() => Promise.all(clients.map(client => client.end())));
    }
  });

  it('does not blame a pool that is still opening connections', async () => {
    await cluster.waitForStatus('no limit', ({ limit }) => limit === undefined);
    const clients = Array.from({ length: 32 }, () => cluster.client());
    await Promise.all(clients.map(client => client.connect()));
    // Each login to a server now takes a second, so the pool of 50 needs several seconds to serve everyone.
    expect(await cluster.command('config', 'set', 'pre_auth_delay', '1')).toMatchObject({ code: 0 });
    let begun = 0;
    const load = clients.map(client => client.query('BEGIN; INSERT INTO t VALUES (1)').then(() => begun++));
    const resources = new Set<string | undefined>();
    await cluster.waitForStatus('a connection for each client', ({ limit }) => {
      resources.add(limit?.resource);
      return begun === clients.length;
    });
    await Promise.all(load);
    await Promise.all(clients.map(client => client.end()));
    expect(resources).not.toContain('pool');
  });
});
