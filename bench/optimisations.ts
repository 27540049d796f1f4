// Measures the CPU time of one transaction through this checkout's router, and through that of another built checkout
// in which an optimisation is switched off. Both route to the same servers, in alternating rounds.
//
//     npm run bench -- optimisations --against CHECKOUT [--only points,join,outbox,edit4,edit32,savepoint]
//       [--rounds 7] [--seconds 2]

import { writeFileSync } from 'node:fs';
import { join, resolve } from 'node:path';
import { parseArgs } from 'node:util';
import { BenchCluster } from './lib/cluster.ts';
import { runPgbench } from './lib/pgbench.ts';
import { mainThreadCpuMicroseconds, readProcessTable } from './lib/process-times.ts';
import { type StandaloneProxy, startStandaloneProxy } from './lib/standalone-proxy.ts';
import { median } from './lib/stats.ts';
import { warmUpRouter } from './lib/warm-up.ts';
import { BLOG_SCHEMA, writeScripts } from './workloads/blog.ts';

const { values } = parseArgs({
  options: {
    against: { type: 'string' },
    only: { type: 'string', default: 'points,join,outbox,edit4,edit32,savepoint' },
    rounds: { type: 'string', default: '7' },
    seconds: { type: 'string', default: '2' },
  },
});
if (values.against === undefined) throw new Error('name a built checkout with --against');

/** All rows but the last have been sent, and their index entries are dead. */
const OUTBOX_SCHEMA = [
  `CREATE TABLE outbox WITH (autovacuum_enabled = off) AS SELECT id, false AS sent FROM generate_series(1, 100000) id`,
  'CREATE INDEX ON outbox (id) WHERE NOT sent',
  'UPDATE outbox SET sent = true WHERE id < 100000',
  'ANALYZE outbox',
];

/** For each workload, the number of clients and pgbench's arguments. */
function listWorkloads(directory: string): Readonly<Record<string, readonly [number, readonly string[]]>> {
  const script = (name: string, text: string): string[] => {
    writeFileSync(join(directory, name), text);
    return ['-f', join(directory, name)];
  };
  const postWithAuthor = `\\set post random(1, 20000)
    SELECT p.title, a.name FROM posts p JOIN authors a ON a.id = p.author_id WHERE p.id = :post;`;
  const savepoint = `\\set post random(1, 20000)
    BEGIN; SAVEPOINT s; UPDATE posts SET title = upper(title) WHERE id = :post; RELEASE s; COMMIT;`;
  return {
    points: [32, ['-S']],
    join: [32, script('join.sql', postWithAuthor)],
    outbox: [1, script('outbox.sql', 'SELECT id FROM outbox WHERE NOT sent ORDER BY id LIMIT 10')],
    edit32: [32, writeScripts({ edit: 1 }, directory)],
    edit4: [4, writeScripts({ edit: 1 }, directory)],
    savepoint: [4, script('savepoint.sql', savepoint)],
  };
}

const cluster = await BenchCluster.start({ keptDirectory: null, replicas: 2, postgres: { max_connections: 400 } });
const { primary, replicas, directory } = cluster;
const proxies = new Map<string, StandaloneProxy>();

/** Returns the µs of one transaction in the router, the primary, the replicas and all of them, and then the rate. */
async function measure(proxy: StandaloneProxy, clients: number, work: readonly string[], seconds: number) {
  const read = (): number[] => {
    const table = readProcessTable();
    return [[proxy.pid], [cluster.primaryPid], cluster.replicaPids].map(pids => mainThreadCpuMicroseconds(table, pids));
  };
  const before = read();
  const load = { to: proxy.endpoint, mode: 'extended', clients, threads: 1, seconds, work } as const;
  const { tps } = await runPgbench(load, () => undefined);
  const parts = read().map((us, i) => (us - before[i]!) / (tps * seconds));
  return [...parts, parts.reduce((sum, us) => sum + us), tps];
}

try {
  for (const sql of [BLOG_SCHEMA, 'VACUUM ANALYZE', ...OUTBOX_SCHEMA, 'CHECKPOINT']) await cluster.query(primary, sql);
  await cluster.waitForReplicas();
  const otherBin = resolve(values.against, 'packages/server/bin/understudy.mjs');
  proxies.set('this', await startStandaloneProxy(primary, replicas, directory));
  proxies.set('other', await startStandaloneProxy(primary, replicas, directory, otherBin));
  process.stdout.write('Medians: µs of router, primary, replicas and all; transactions a second (range of all)\n');
  for (const name of values.only.split(',')) {
    const workload = listWorkloads(directory)[name];
    if (workload === undefined) throw new Error(`no workload is called ${name}`);
    const sides = [...proxies].map(([side, proxy]) => ({ side, proxy, samples: [] as number[][] }));
    for (const { proxy } of sides) await warmUpRouter(proxy.endpoint, seconds => measure(proxy, ...workload, seconds));
    for (let round = 0; round < Number(values.rounds); round++)
      for (const { proxy, samples } of round % 2 === 0 ? sides : sides.toReversed())
        samples.push(await measure(proxy, ...workload, Number(values.seconds)));
    for (const { side, samples } of sides) {
      const columns = samples[0]!.map((_, i) => samples.map(sample => Math.round(sample[i]!)));
      const range = `${Math.min(...columns.at(-2)!)}–${Math.max(...columns.at(-2)!)}`;
      process.stdout.write(
        `${name}, ${side} checkout: ${columns.map(column => median(column)).join(', ')} (${range})\n`,
      );
    }
  }
} finally {
  for (const proxy of proxies.values()) await proxy.stop();
  await cluster.stop();
}
