// Measures a small test with its reset, beside one plain server that copies a template for each test.
//
//     npm run bench -- test-suite [--workers 4] [--tests 25] [--rounds 5] [--rows 0]
//
// The schema has 30 tables. `--rows` adds a table of that size to the snapshot. The plain server has no fsync.

import { execFileSync } from 'node:child_process';
import { chmodSync, mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { parseArgs } from 'node:util';
import { choosePostgresOsAccount } from '@understudy/os';
import { attachCluster, startCluster } from '../packages/server/src/testing/index.ts';
import { query } from '../test/apps/measure.ts';
import { condaBin, install } from '../test/apps/software.ts';
import { freePort } from '../test/support/free-port.ts';
import { markdownTable } from './lib/publish.ts';
import { median } from './lib/stats.ts';

const { values } = parseArgs({
  options: {
    workers: { type: 'string', default: '4' },
    tests: { type: 'string', default: '25' },
    rounds: { type: 'string', default: '5' },
    rows: { type: 'string', default: '0' },
  },
});
const TABLES = 29;
const range = (count: number | string): number[] => Array.from({ length: Number(count) }, (_, index) => index);
const SCHEMA = [
  "CREATE TABLE users (id serial PRIMARY KEY, name text UNIQUE); INSERT INTO users (name) VALUES ('seed')",
  ...range(TABLES).map(
    i => `CREATE TABLE t${i} (id serial PRIMARY KEY, owner int REFERENCES users); CREATE INDEX ON t${i} (owner)`,
  ),
  `CREATE TABLE large AS SELECT id, md5(id::text) FROM generate_series(1, ${Number(values.rows)}) id`,
];

/** Returns the milliseconds for each test. `reset` resolves to the URL of a worker's clean database. */
async function measure(reset: (worker: number) => Promise<string>): Promise<number> {
  const startedAtMs = performance.now();
  const work = async (worker: number): Promise<void> => {
    for (const test of range(values.tests)) {
      const [row] = await query(
        await reset(worker),
        "INSERT INTO users (name) VALUES ('new')",
        `INSERT INTO t${test % TABLES} (owner) VALUES (2)`,
        `SELECT (SELECT count(*) FROM users) + (SELECT count(*) FROM t${(test + TABLES - 1) % TABLES}) AS rows`,
      );
      if (row?.['rows'] !== '2') throw new Error('the database was not clean');
    }
  };
  await Promise.all(range(values.workers).map(work));
  return (performance.now() - startedAtMs) / Number(values.tests) / Number(values.workers);
}

install({ conda: 'postgresql' });
const [directory, port, account] = [
  mkdtempSync(join(tmpdir(), 'plain-')),
  await freePort(),
  await choosePostgresOsAccount(),
];
chmodSync(directory, 0o777);
const runProgram = (name: string, ...args: string[]): unknown =>
  execFileSync(join(condaBin('postgresql'), name), ['-D', 'data', ...args], {
    cwd: directory,
    stdio: 'ignore',
    ...account,
  });
const plainUrl = (database: string): string => `postgresql://postgres@127.0.0.1:${port}/${database}`;
runProgram('initdb', '-U', 'postgres', '-A', 'trust', '-N');
runProgram('pg_ctl', '-l', 'log', '-o', `-p ${port} -h 127.0.0.1 -k ${directory} -F -c full_page_writes=off`, 'start');
try {
  await query(plainUrl('postgres'), 'CREATE DATABASE template');
  await query(plainUrl('template'), ...SCHEMA);
  await using cluster = await startCluster();
  await query(cluster.url, ...SCHEMA);
  await cluster.snapshot();
  const databases = await Promise.all(range(values.workers).map(() => attachCluster(cluster.handle)));
  const rounds: [number, number][] = [];
  // The first round warms both up.
  while (rounds.length <= Number(values.rounds))
    rounds.push([
      await measure(worker => databases[worker]!.reset().then(() => databases[worker]!.url)),
      await measure(async worker => {
        await query(
          plainUrl('postgres'),
          `DROP DATABASE IF EXISTS w${worker}`,
          `CREATE DATABASE w${worker} TEMPLATE template`,
        );
        return plainUrl(`w${worker}`);
      }),
    ]);
  const column = (read: (round: [number, number]) => number): number => median(rounds.slice(1).map(read));
  const row = [
    column(([own]) => own).toFixed(0),
    column(([, plain]) => plain).toFixed(0),
    column(([own, plain]) => own / plain).toFixed(2),
  ];
  process.stdout.write(markdownTable([['Understudy, ms', 'One plain server, ms', 'Ratio'], row]));
} finally {
  runProgram('pg_ctl', '-m', 'immediate', 'stop');
  rmSync(directory, { recursive: true });
}
