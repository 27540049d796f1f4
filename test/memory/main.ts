// Measures the peak memory of a proxy with one worker, while many clients send statements that all differ. It exits
// with 1 if the peak reaches the 256 MB that a worker is meant to need.
// `npm run check -- memory` runs it.

import { existsSync, readFileSync } from 'node:fs';
import { parseArgs } from 'node:util';
import pg from 'pg';
import { TestCluster } from '../support/cluster.ts';
import { until } from '../support/wait.ts';

const { values } = parseArgs({
  options: {
    clients: { type: 'string', default: '1000' },
    statements: { type: 'string', default: '100000' },
    protocols: { type: 'string', default: 'simple,unnamed,named' },
  },
});
const [clientCount, statementCount] = [Number(values.clients), Number(values.statements)];
const protocols = values.protocols.split(',');

const LIMIT_MB = 256;
const LOGINS_AT_ONCE = 50;
const PROGRESS_MS = 15_000;
const COLUMNS = Array.from({ length: 30 }, (_, i) => `column_${i}`);
/** Every so many statements, one is a write. */
const WRITE_INTERVAL = 20;
/** A client deallocates its named statements when it has this many. Until then they are its state, and no cache. */
const NAMED_PER_CLIENT = 10;

/** Returns a statement whose fingerprint no other number has. */
function createStatement(n: number): pg.QueryConfig {
  const protocol = protocols[n % protocols.length];
  const bits = Math.imul(n + 1, 0x9e3779b1);
  const columns = [`id AS id_${n}`, ...COLUMNS.filter((_, i) => (bits >>> i) & 1).map(name => `wide.${name}`)];
  const id = 1 + (n % 1000);
  const condition = `WHERE id = ${protocol === 'simple' ? id : '$1'}`;
  const text =
    n % WRITE_INTERVAL === 0
      ? `UPDATE wide SET column_0 = 'x' ${condition} RETURNING ${columns}`
      : `SELECT ${columns} FROM wide ${condition}`;
  return { text, values: protocol === 'simple' ? [] : [id], ...(protocol === 'named' && { name: `s${n}` }) };
}

/** Returns NaN if the process has ended, which fails the check. */
function readPeakMb(pid: number): number {
  const status = existsSync(`/proc/${pid}`) ? readFileSync(`/proc/${pid}/status`, 'utf8') : '';
  return Number(/VmHWM:\s+(\d+)/.exec(status)?.[1]) / 1024;
}

if (![clientCount, statementCount].every(count => Number.isInteger(count) && count > 0))
  throw new Error('--clients and --statements take whole numbers above 0');
if (!protocols.every(each => ['simple', 'unnamed', 'named'].includes(each)))
  throw new Error('--protocols takes a list of simple, unnamed and named');

// The clients saturate the machine, which must cause neither a failover nor a timeout.
const cluster = await TestCluster.start({
  proxy: { workers: 1, queueTimeoutMs: 600_000, holdTimeoutMs: 600_000 },
  failover: { hangTimeoutMs: 60_000, leaseMs: 60_000 },
});
const clients = Array.from({ length: clientCount }, () => new pg.Client(cluster.url).on('error', () => undefined));
try {
  const pid = await until("the proxy's process", async () => (await cluster.status()).router.pid);
  for (let i = 0; i < clientCount; i += LOGINS_AT_ONCE)
    await Promise.all(clients.slice(i, i + LOGINS_AT_ONCE).map(client => client.connect()));
  await clients[0]!.query(`CREATE TABLE wide (id int PRIMARY KEY, ${COLUMNS.map(name => `${name} text`)});
    INSERT INTO wide (id) SELECT generate_series(1, 1000)`);
  let next = 0;
  const progress = setInterval(
    () => process.stderr.write(`${next} statements, ${readPeakMb(pid).toFixed(0)} MB\n`),
    PROGRESS_MS,
  ).unref();
  await Promise.all(
    clients.map(async client => {
      for (let n = next++, namedCount = 0; n < statementCount; n = next++) {
        const statement = createStatement(n);
        // Every second statement is repeated, because only those that recur can fill the caches.
        for (let run = 0; run <= n % 2; run++) {
          const { rows } = await client.query(statement);
          if (rows[0]?.[`id_${n}`] !== 1 + (n % 1000)) throw new Error(`statement ${n} got ${JSON.stringify(rows)}`);
        }
        if (statement.name && ++namedCount % NAMED_PER_CLIENT === 0) await client.query('DEALLOCATE ALL');
      }
    }),
  );
  clearInterval(progress);
  const peakMb = readPeakMb(pid);
  process.stdout.write(
    `Node.js ${process.versions.node}: ${clientCount} clients, ${statementCount} different statements (${protocols.join(', ')}): ` +
      `peak of ${peakMb.toFixed(0)} MB, limit ${LIMIT_MB} MB\n`,
  );
  process.exitCode = peakMb < LIMIT_MB ? 0 : 1;
} catch (error) {
  process.stderr.write((await cluster.command('events')).stdout);
  throw error;
} finally {
  await cluster.destroy();
}
