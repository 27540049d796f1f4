// Benchmarks the overhead of the in-process client: point reads through its pool, compared with pg's own pool, directly
// and through PgBouncer. Each pool has one connection per reader.
//
//     npm run bench -- client [--readers 16] [--rounds 5] [--seconds 2]
//       [--url postgres://user:password@host:5432/db] [--out DIR]
//
// Without `--url` it starts its own server, and PgBouncer if that is installed.

import { chmodSync, mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { parseArgs } from 'node:util';
import { Pool } from '@understudy/client';
import pg from 'pg';
import { CREDENTIALS, createSandbox, startPrimary } from '../../test/support/postgres-fixture.ts';
import { markdownTable, publishResults } from '../lib/publish.ts';
import { median } from '../lib/stats.ts';
import type { Endpoint } from '../peers/peer.ts';
import { startPgbouncer } from '../peers/pgbouncer.ts';

const { values } = parseArgs({
  options: {
    readers: { type: 'string', default: '16' },
    rounds: { type: 'string', default: '5' },
    seconds: { type: 'string', default: '2' },
    url: { type: 'string' },
    out: { type: 'string', default: 'bench-results' },
  },
});

const ROWS = 10_000;
const READERS = Number(values.readers);
const WARM_UP_MS = 1_000;

type AnyPool = Pick<pg.Pool, 'query' | 'end' | 'on'>;

/** Returns point reads per second with `READERS` concurrent readers. */
async function readsPerSecond(pool: AnyPool, durationMs: number): Promise<number> {
  const start = performance.now();
  let done = 0;
  const worker = async (seed: number): Promise<void> => {
    let id = seed;
    while (performance.now() - start < durationMs) {
      id = (id * 7919 + 1) % ROWS;
      const { rows } = await pool.query<{ id: number }>('select id, filler from understudy_bench where id = $1', [id]);
      if (rows[0]?.id !== id) throw new Error(`asked for row ${id}, got ${rows[0]?.id}`);
      done += 1;
    }
  };
  await Promise.all(Array.from({ length: READERS }, (_, i) => worker(i + 1)));
  return done / ((performance.now() - start) / 1000);
}

async function createTable(url: string): Promise<void> {
  const client = new pg.Client(url);
  await client.connect();
  await client.query(`drop table if exists understudy_bench;
    create table understudy_bench as select g as id, repeat('x', 100) as filler from generate_series(0, ${ROWS - 1}) g;
    alter table understudy_bench add primary key (id); analyze understudy_bench`);
  await client.end();
}

async function measure(direct: string, bouncer: string | null): Promise<void> {
  await createTable(direct);
  // There is no replica, so the same server runs every read and only the client's overhead differs.
  const routed = new Pool({ connectionString: direct, max: READERS });
  const pools: Record<string, AnyPool> = {
    'pg, direct': new pg.Pool({ connectionString: direct, max: READERS }),
    '@understudy/client, the same server': routed,
    ...(bouncer === null ? {} : { 'pg, through PgBouncer': new pg.Pool({ connectionString: bouncer, max: READERS }) }),
  };
  // Idle connections fail when their server stops. A failed read still rejects.
  for (const pool of Object.values(pools)) pool.on('error', () => undefined);
  const results: Record<string, number[]> = {};
  for (const pool of Object.values(pools)) await readsPerSecond(pool, WARM_UP_MS);
  for (let round = 0; round < Number(values.rounds); round++) {
    for (const [name, pool] of Object.entries(pools))
      (results[name] ??= []).push(await readsPerSecond(pool, Number(values.seconds) * 1000));
  }
  const base = median(results['pg, direct'] ?? []);
  const rows = Object.entries(results).map(([name, rounds]) => {
    const value = median(rounds);
    return [name, value.toFixed(0), (value / base).toFixed(2)];
  });
  const table = markdownTable([[`${READERS} readers`, 'reads/s', 'of pg direct'], ...rows]);
  process.stdout.write(table);
  publishResults(values.out, 'client', { readers: READERS, results }, table);
  const { reads, shared } = routed.routes;
  const all = Object.values(reads).reduce((sum, count) => sum + count, 0);
  process.stdout.write(`${((100 * shared) / all).toFixed(1)} % of the client's reads shared a connection\n`);
  await Promise.all(Object.values(pools).map(pool => pool.end()));
}

const formatUrl = ({ host, port, user, password, database }: Endpoint): string =>
  `postgres://${user}:${encodeURIComponent(password)}@${host}:${port}/${database}`;

async function measureOnTemporaryServers(): Promise<void> {
  const directory = mkdtempSync(join(tmpdir(), 'understudy-bench-client-'));
  chmodSync(directory, 0o755);
  const bench = await createSandbox('embedded');
  const primary = await bench.member('n1', READERS * 3 + 50);
  await startPrimary(primary);
  const { port } = primary.spec.settings;
  const server: Endpoint = {
    host: '127.0.0.1',
    port,
    user: 'postgres',
    password: CREDENTIALS.superuser,
    database: 'postgres',
  };
  const setting = {
    directory,
    primary: server,
    replicas: [],
    router: server,
    other: null,
    routerPid: 0,
    maxClients: READERS,
  };
  const bouncer = await startPgbouncer(setting);
  try {
    const endpoint = 'missing' in bouncer ? null : bouncer.endpoint('read', 'extended');
    await measure(formatUrl(server), endpoint === null || 'cannot' in endpoint ? null : formatUrl(endpoint));
  } finally {
    if (!('missing' in bouncer)) await bouncer.stop();
    await bench.close();
    rmSync(directory, { recursive: true, force: true });
  }
}

async function main(): Promise<void> {
  await (values.url === undefined ? measureOnTemporaryServers() : measure(values.url, null));
}

main().catch((error: Error) => {
  process.stderr.write(`${error.message}\n`);
  process.exit(1);
});
