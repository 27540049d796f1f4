// Measures reads while one of two replicas stalls, as with a failing disk: its clients' backends stand still, and it
// goes on answering health checks. The figures are shares of the throughput of a cluster with one replica.
//
//     npm run bench -- stall [--clients 32]

import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { parseArgs } from 'node:util';
import pg from 'pg';
import { TestCluster } from '../test/support/cluster.ts';
import { signalAll } from '../test/support/freeze.ts';
import { expectSuccess, run } from '../test/support/program.ts';
import { quantile } from './lib/stats.ts';

const { values } = parseArgs({ options: { clients: { type: 'string', default: '32' } } });

const WARMUP_SECONDS = 6;
const STALL_SECONDS = 10;
const RECOVERY_SECONDS = 3;
const TARGET_SHARE = 0.8;
const LOADS = {
  'on lanes': 'SELECT abalance FROM pgbench_accounts WHERE aid = :id',
  'on connections of their own': 'SELECT abalance, inet_server_port() FROM pgbench_accounts WHERE aid = :id',
};

/** Stops each backend that runs the load on one replica, until `ended` settles. Returns the cluster's verdict then. */
async function stall(cluster: TestCluster, ended: Promise<unknown>): Promise<string> {
  const { port } = (await cluster.status()).members.find(({ role }) => role === 'replica')!;
  const admin = new pg.Client(Object.assign(new URL(cluster.url), { port }).href);
  await admin.connect();
  const stopped = new Set<number>();
  try {
    // A backend that is stopped while it runs may hold a lock that the health checks need.
    const sql = "SELECT pid FROM pg_stat_activity WHERE application_name = 'pgbench' AND state = 'idle'";
    while (await Promise.race([ended.then(() => false), sleep(20, true)])) {
      const pids = (await admin.query<{ pid: number }>(sql)).rows
        .map(({ pid }) => pid)
        .filter(pid => !stopped.has(pid));
      for (const pid of pids) stopped.add(pid);
      signalAll(pids, 'SIGSTOP');
    }
    return (await cluster.status()).verdict;
  } finally {
    signalAll([...stopped], 'SIGCONT');
    await admin.end();
  }
}

/** Returns the reads of each second after the warm-up. Throws if a read fails. */
async function measure(sql: string, replicas: 1 | 2): Promise<{ rates: number[]; verdict: string }> {
  const cluster = await TestCluster.start({ replicas });
  try {
    expectSuccess(await run('pgbench', ['-i', '-q', cluster.url]));
    const script = join(cluster.parent, 'read.sql');
    writeFileSync(script, `\\set id random(1, 100000)\n${sql};\n`);
    const seconds = String(WARMUP_SECONDS + STALL_SECONDS);
    const load = run('pgbench', [
      '-n',
      '-M',
      'extended',
      '-c',
      values.clients,
      '-P',
      '1',
      '-T',
      seconds,
      '-f',
      script,
      cluster.url,
    ]);
    await sleep(WARMUP_SECONDS * 1000);
    const verdict = replicas === 2 ? await stall(cluster, load) : '';
    const outcome = await load;
    expectSuccess(outcome);
    const rates = [...outcome.stderr.matchAll(/progress: ([\d.]+) s, ([\d.]+) tps/g)].filter(
      ([, at]) => Number(at) > WARMUP_SECONDS + 0.5,
    );
    return { rates: rates.map(([, , tps]) => Number(tps)), verdict };
  } finally {
    await cluster.destroy();
  }
}

for (const [name, sql] of Object.entries(LOADS)) {
  const reference = quantile((await measure(sql, 1)).rates, 0.5);
  const { rates, verdict } = await measure(sql, 2);
  const shares = rates.map(rate => rate / reference);
  const recovered = quantile(shares.slice(RECOVERY_SECONDS), 0.5);
  console.log(`Reads ${name}, by second: ${shares.map(share => share.toFixed(2)).join(' ')}`);
  console.log(
    `  median after ${RECOVERY_SECONDS} s: ${recovered.toFixed(2)}; no read failed; the status was ${verdict}`,
  );
  if (recovered < TARGET_SHARE || verdict === 'healthy') process.exitCode = 1;
}
