// Measures the first seconds of reads on a replica whose caches are empty, with and without the warming that a member
// gets after its machine has started. It needs PostgreSQL 18, GNU dd, and a temporary directory on a disk.
//
//     npm run bench -- warming

import { warmCache } from '@understudy/postgres/instance';
import { expectSuccess, run } from '../test/support/program.ts';
import { BenchCluster } from './lib/cluster.ts';
import { runPgbench } from './lib/pgbench.ts';
import { ratioOfRounds } from './lib/stats.ts';
import type { Endpoint } from './peers/peer.ts';

const ROUNDS = 3;
const MAX_BYTES = 1024 ** 3;

const cluster = await BenchCluster.start({ keptDirectory: null, replicas: 2, postgres: {} });

const measureReads = async (to: Endpoint): Promise<number> =>
  (await runPgbench({ to, mode: 'prepared', clients: 8, seconds: 2, work: ['-S'] }, () => undefined)).tps;

async function emptyCaches(server: Endpoint): Promise<void> {
  const [row] = await cluster.query(
    server,
    "SELECT current_setting('data_directory') AS path FROM pg_buffercache_evict_all()",
  );
  const dropPages = ['dd', 'of={}', 'oflag=nocache', 'conv=notrunc,fdatasync', 'count=0', 'status=none'];
  expectSuccess(await run('find', [`${String(row!['path'])}/base`, '-size', '+1M', '-exec', ...dropPages, ';']));
}

try {
  const [primary, model, target] = [cluster.primary, cluster.replicas[0]!, cluster.replicas[1]!];
  const warm = () => warmCache({ primary, model, target }, MAX_BYTES, { timeoutMs: 60_000 });
  await cluster.query(primary, 'CREATE EXTENSION pg_buffercache');
  await warm();
  await measureReads(model);
  const [cold, warmed]: [number[], number[]] = [[], []];
  for (let round = 0; round < ROUNDS; round++) {
    await emptyCaches(target);
    cold.push(await measureReads(target));
    await emptyCaches(target);
    await warm();
    warmed.push(await measureReads(target));
  }
  const { median, least, greatest } = ratioOfRounds(warmed, cold)!;
  process.stdout.write(
    `reads a second, warmed ÷ cold: ${median.toFixed(2)} (${least.toFixed(2)}–${greatest.toFixed(2)})\n`,
  );
} finally {
  await cluster.stop();
}
