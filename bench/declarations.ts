// Measures `understudy apply` on a cluster that already matches the file, beside `pg_dumpall --schema-only` of the same
// cluster. Exits with 1 if it takes longer.
//
//     npm run bench -- declarations [--databases 200] [--roles 1000] [--tables 10] [--rounds 3]
//
// Requires Debian's postgresql-15. Each role has a password, and each database an owner, a writer and two readers.

import { mkdirSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { parseArgs } from 'node:util';
import pg from 'pg';
import { stringify } from 'yaml';
import { TestCluster } from '../test/support/cluster.ts';
import { expectSuccess, type ProcessResult, run } from '../test/support/program.ts';
import { DEBIAN_BIN } from '../test/support/requirements.ts';
import { median, rotate } from './lib/stats.ts';

const count = (value: string) => ({ type: 'string', default: value }) as const;
const { values } = parseArgs({
  options: { databases: count('200'), roles: count('1000'), tables: count('10'), rounds: count('3') },
});
const range = (length: string): number[] => Array.from({ length: Number(length) }, (_, i) => i);
const TIMEOUT_MS = 3_600_000;

async function measureSeconds(work: () => Promise<ProcessResult>): Promise<number> {
  const startedAtMs = performance.now();
  expectSuccess(await work());
  return (performance.now() - startedAtMs) / 1000;
}

const cluster = await TestCluster.start({ replicas: 1, provider: 'system', binDir: DEBIAN_BIN });
cluster.commandTimeoutMs = TIMEOUT_MS;
try {
  const role = (i: number): string => `role${i % Number(values.roles)}`;
  mkdirSync(join(cluster.parent, 'secrets'));
  for (const i of range(values.roles)) writeFileSync(join(cluster.parent, 'secrets', role(i)), crypto.randomUUID());
  const roles = range(values.roles).map(i => [
    role(i),
    {
      passwordFile: `secrets/${role(i)}`,
      settings: { statement_timeout: '5s' },
      memberOf: i % 5 === 4 ? ['analysts'] : [],
    },
  ]);
  const databases = range(values.databases).map(i => [
    `database${i}`,
    { owner: role(5 * i), writers: [role(5 * i + 1)], readers: [role(5 * i + 2), 'analysts'] },
  ]);
  const file = {
    roles: { analysts: { login: false }, ...Object.fromEntries(roles) },
    databases: Object.fromEntries(databases),
  };
  writeFileSync(join(cluster.parent, 'database.yaml'), stringify(file));
  const apply = (): Promise<ProcessResult> => cluster.command('apply', 'database.yaml', '--json');
  console.log(`The first run took ${(await measureSeconds(apply)).toFixed(1)} s.`);

  const url = new URL((await cluster.command('url', '--role', 'primary')).stdout.trim());
  for (const i of range(values.databases)) {
    const client = new pg.Client(Object.assign(new URL(url), { pathname: `database${i}` }).href);
    await client.connect();
    await client.query(`SET ROLE ${role(5 * i)}`);
    for (const table of range(values.tables))
      await client.query(`CREATE TABLE table${table} (id serial PRIMARY KEY, body text)`);
    await client.end();
  }

  const contestants = {
    async apply(): Promise<ProcessResult> {
      const result = await apply();
      if (JSON.parse(result.stdout).changes.length > 0) throw new Error(`the run has made changes: ${result.stdout}`);
      return result;
    },
    pg_dumpall: () =>
      run(join(DEBIAN_BIN, 'pg_dumpall'), ['--schema-only', '--no-sync', '--file', '/dev/null', '--dbname', url.href], {
        env: { PGPASSWORD: decodeURIComponent(url.password) },
        timeoutMs: TIMEOUT_MS,
      }),
  };
  const seconds = { apply: [] as number[], pg_dumpall: [] as number[] };
  for (const round of range(values.rounds))
    for (const name of rotate(['apply', 'pg_dumpall'] as const, round))
      seconds[name].push(await measureSeconds(contestants[name]));
  const [ours, theirs] = [median(seconds.apply), median(seconds.pg_dumpall)];
  console.log(
    `A run without changes took ${ours.toFixed(1)} s, and pg_dumpall ${theirs.toFixed(1)} s: ${(ours / theirs).toFixed(2)}.`,
  );
  process.exitCode = ours <= theirs ? 0 : 1;
} finally {
  await cluster.destroy();
}
