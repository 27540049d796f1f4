// Measures the memory of a proxy with one worker, while ten clients each upload 50 MB at once, and after that. It exits
// with 1 if either is over its limit. `npm run check -- memory uploads` runs it.

import { readFileSync } from 'node:fs';
import { setTimeout as sleep } from 'node:timers/promises';
import pg from 'pg';
import { TestCluster } from '../support/cluster.ts';
import { until } from '../support/wait.ts';

const PEAK_LIMIT_MB = 365;
const GROWTH_LIMIT_MB = 64;
const SETTLE_SECONDS = 10;
const FILE = Buffer.alloc(50e6, 'x');
const UPLOADS: Record<string, pg.QueryConfig> = {
  parameters: { text: 'INSERT INTO upload SELECT length($1::bytea) RETURNING size', values: [FILE] },
  texts: { text: `INSERT INTO upload SELECT length('${FILE}') RETURNING size` },
};

const cluster = await TestCluster.start({
  replicas: 1,
  proxy: { workers: 1 },
  failover: { hangTimeoutMs: 60_000, leaseMs: 60_000 },
});
const clients = Array.from({ length: 10 }, () => new pg.Client(cluster.url).on('error', () => undefined));
try {
  const pid = await until("the proxy's process", async () => (await cluster.status()).router.pid);
  const readMb = (field: 'VmRSS' | 'VmHWM'): number =>
    Math.round(Number.parseInt(readFileSync(`/proc/${pid}/status`, 'utf8').split(`${field}:`)[1]!, 10) / 1024);
  await Promise.all(clients.map(client => client.connect()));
  await clients[0]!.query('CREATE TABLE upload (size int)');
  const startMb = readMb('VmRSS');
  const endLimitMb = startMb + GROWTH_LIMIT_MB;
  for (const [name, upload] of Object.entries(UPLOADS)) {
    const results = await Promise.all(clients.map(client => client.query({ ...upload })));
    if (results.some(({ rows }) => rows[0].size !== FILE.length)) throw new Error('an upload has the wrong size');
    for (let i = 0; i < SETTLE_SECONDS && readMb('VmRSS') > endLimitMb; i++) await sleep(1_000);
    const [peakMb, endMb] = [readMb('VmHWM'), readMb('VmRSS')];
    process.stdout.write(
      `Node.js ${process.versions.node}: ten ${name} of 50 MB: ${startMb} MB at the start, ` +
        `peak of ${peakMb} MB (limit ${PEAK_LIMIT_MB}), then ${endMb} MB (limit ${endLimitMb})\n`,
    );
    if (peakMb > PEAK_LIMIT_MB || endMb > endLimitMb) process.exitCode = 1;
  }
} finally {
  await cluster.destroy();
}
