// Runs the modules of a suite on a new cluster, either directly or through the router.

import { appendFileSync, chmodSync, mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import pg from 'pg';
import { TestCluster } from '../support/cluster.ts';
import { run } from '../support/program.ts';
import { DEBIAN_BIN } from '../support/requirements.ts';
import type { Results, Suite, Target } from './suite.ts';

export type Side = 'direct' | 'router';

export interface ModuleRun {
  readonly results: Results;
  /** Why the module did not run to its end, for example a hang. */
  readonly error: string | null;
  readonly replicaReads: number;
}

/** A program that runs for longer counts as hung. */
const TIMEOUT_SECONDS = Number(process.env['SUITES_TIMEOUT_SECONDS'] ?? 300);

const toFile = (directory: string, module: string, name: string): string =>
  join(directory, `${module.replaceAll('/', '-')}.${name}`);

export const readRun = (directory: string, module: string, side: Side): ModuleRun =>
  JSON.parse(readFileSync(toFile(directory, module, `${side}.json`), 'utf8'));

/** Stores each module's {@link ModuleRun} and log in `directory`. */
export async function runModules(
  suite: Suite,
  modules: readonly string[],
  side: Side,
  directory: string,
  lagMs: number,
): Promise<void> {
  mkdirSync(directory, { recursive: true });
  const cluster = await TestCluster.start({
    provider: 'system',
    binDir: DEBIAN_BIN,
    replicas: side === 'router' ? 2 : 0,
    // The tests read right after their writes and DDL. On a busy machine, the primary would answer most of those reads.
    routing: lagMs === 0 ? { freshWaitMs: 500 } : {},
    // Plans and statistics must not depend on when autovacuum runs.
    postgres: { max_prepared_transactions: 10, autovacuum: 'off' },
  });
  try {
    if (side === 'router' && lagMs > 0) await cluster.setLag(lagMs);
    const address = side === 'router' ? cluster.url : (await cluster.command('url', '--role', 'primary')).stdout.trim();
    const replicaPorts = (await cluster.status()).members
      .filter(({ role }) => role !== 'primary')
      .map(({ port }) => port);
    for (const module of modules) {
      const [startedAtMs, readsBefore] = [performance.now(), await countReplicaReads(cluster)];
      const target = await createTarget(
        address,
        replicaPorts,
        suite.database ?? 'test',
        toFile(directory, module, `${side}.log`),
      );
      const outcome = await suite.run(module, target).then(
        results => ({ results, error: null }),
        (error: Error) => ({ results: {}, error: error.message }),
      );
      rmSync(target.directory, { recursive: true });
      const stored: ModuleRun = { ...outcome, replicaReads: (await countReplicaReads(cluster)) - readsBefore };
      writeFileSync(toFile(directory, module, `${side}.json`), JSON.stringify(stored));
      const seconds = ((performance.now() - startedAtMs) / 1000).toFixed(1);
      process.stderr.write(
        `${module}, ${side}: ${outcome.error ?? `${Object.keys(outcome.results).length} tests`} in ${seconds} s\n`,
      );
    }
  } finally {
    await cluster.destroy();
  }
}

async function createTarget(
  address: string,
  replicaPorts: readonly number[],
  database: string,
  logFile: string,
): Promise<Target> {
  const url = Object.assign(new URL(address), { pathname: `/${database}` });
  await query(address, `DROP DATABASE IF EXISTS ${database} WITH (FORCE)`);
  await query(address, `CREATE DATABASE ${database}`);
  const directory = mkdtempSync(join(tmpdir(), 'suite-'));
  // The server reads the data files of some tests.
  chmodSync(directory, 0o755);
  writeFileSync(logFile, '');
  const login = {
    PGHOST: url.hostname,
    PGPORT: url.port,
    PGUSER: url.username,
    PGPASSWORD: decodeURIComponent(url.password),
    PGDATABASE: database,
  };
  return {
    url,
    replicaUrls: replicaPorts.map(port => Object.assign(new URL(url), { port }).href),
    directory,
    sql: async text => void (await query(url.href, text)),
    async run(command, { cwd = directory, env, input = '' } = {}) {
      // `timeout` also kills the program's children.
      const script = `exec timeout --signal=KILL ${TIMEOUT_SECONDS} "$@" 2>&1`;
      const options = {
        cwd,
        input,
        env: { ...login, PYTHONUNBUFFERED: '1', ...env },
        timeoutMs: 2_000 * TIMEOUT_SECONDS,
      };
      const { code, stdout } = await run('sh', ['-c', script, 'sh', ...command], options);
      appendFileSync(logFile, stdout);
      if (code === null) throw new Error(`hung or was killed; see the end of ${logFile}`);
      return stdout;
    },
  };
}

async function countReplicaReads({ url }: TestCluster): Promise<number> {
  const { rows } = await query(url, 'SHOW understudy.stats');
  return rows.filter(({ name }) => /^reads\.n[23]$/.test(name)).reduce((sum, { value }) => sum + Number(value), 0);
}

async function query(connectionString: string, text: string): Promise<pg.QueryResult> {
  const client = new pg.Client({ connectionString, query_timeout: 1_000 * TIMEOUT_SECONDS });
  await client.connect();
  return client.query(text).finally(() => client.end());
}
