// Measures a client that connects for each request, as PHP, CGI and serverless functions do. pgbench logs in with
// SCRAM, sends a few statements and leaves, in turn through the router and through PgBouncer. The figures are the CPU
// time of a visit and the visits in a second, each divided by PgBouncer's.
//
//     npm run bench -- visits [--rounds 5] [--visits 2000]

import { chmodSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { parseArgs } from 'node:util';
import { freePort } from '../test/support/free-port.ts';
import { expectSuccess, run } from '../test/support/program.ts';
import { BenchCluster } from './lib/cluster.ts';
import { parseSummary } from './lib/pgbench.ts';
import { cpuMicroseconds, mainThreadCpuMicroseconds, readProcessTable } from './lib/process-times.ts';
import { ratioOfRounds } from './lib/stats.ts';
import { runPgbouncer } from './peers/pgbouncer.ts';

const { values } = parseArgs({
  options: { rounds: { type: 'string', default: '5' }, visits: { type: 'string', default: '2000' } },
});
const [rounds, visits] = [Number(values.rounds), Number(values.visits)];

const CLIENTS = 4;
const READ = '\\set id random(1, 1000)\nSELECT abalance FROM pgbench_accounts WHERE aid = :id;\n';
const SETS = "SET NAMES 'utf8';\nSET search_path TO public;\n";
const CASES = [
  ['log in, read', 'disable', READ],
  ['log in, two SETs, three reads', 'disable', SETS + READ.repeat(3)],
  ['log in with TLS, read', 'require', READ],
] as const;
/** With one iteration, pgbench's own hashing does not crowd the machine. Neither pooler hashes at a login. */
const ROLE_SQL = `SET scram_iterations = 1; CREATE ROLE shop LOGIN PASSWORD 'shop'; GRANT SELECT ON pgbench_accounts TO shop`;

interface Pooler {
  readonly port: number;
  readonly getCpuMicroseconds: () => number;
}

const directory = mkdtempSync(join(tmpdir(), 'understudy-bench-'));
const [key, certificate, script] = [join(directory, 'key'), join(directory, 'cert'), join(directory, 'visit.sql')];
const cleanups: (() => unknown)[] = [() => rmSync(directory, { recursive: true, force: true })];

async function measure({ port, getCpuMicroseconds }: Pooler, sslmode: string, primaryPid: number) {
  const getPrimaryCpu = (): number => mainThreadCpuMicroseconds(readProcessTable(), [primaryPid]);
  const [pooler, primary] = [getCpuMicroseconds(), getPrimaryCpu()];
  const load = `-n -C -M extended -c ${CLIENTS} -j 2 -t ${Math.ceil(visits / CLIENTS)}`.split(' ');
  const url = `postgresql://shop:shop@127.0.0.1:${port}/postgres?sslmode=${sslmode}`;
  const result = await run('pgbench', [...load, '-f', script, url]);
  expectSuccess(result);
  const { tps } = parseSummary(result.stdout);
  return { primary: getPrimaryCpu() - primary, pooler: getCpuMicroseconds() - pooler, rate: tps };
}

try {
  chmodSync(directory, 0o755);
  const request = 'req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=localhost'.split(' ');
  expectSuccess(await run('openssl', [...request, '-keyout', key, '-out', certificate]));
  chmodSync(key, 0o644);
  const flags = ['--tls-mode', 'on', '--tls-cert', certificate, '--tls-key', key];
  const cluster = await BenchCluster.start({ keptDirectory: null, replicas: 2, postgres: {}, flags });
  cleanups.push(() => cluster.stop());
  await cluster.withClient(cluster.primary, client => client.query(ROLE_SQL));
  const [role] = await cluster.query(cluster.primary, "SELECT passwd FROM pg_shadow WHERE usename = 'shop'");
  const port = await freePort();
  const pgbouncer = await runPgbouncer(directory, port, { shop: String(role?.['passwd']) }, [
    '[databases]',
    `* = host=127.0.0.1 port=${cluster.primary.port}`,
    '[pgbouncer]',
    'client_tls_sslmode = prefer',
    `client_tls_key_file = ${key}`,
    `client_tls_cert_file = ${certificate}`,
  ]);
  cleanups.push(pgbouncer.stop);
  const poolers: readonly Pooler[] = [
    // V8 compiles and collects garbage on other threads.
    { port: cluster.router.port, getCpuMicroseconds: () => cpuMicroseconds(readProcessTable(), [cluster.routerPid]) },
    { port, getCpuMicroseconds: () => mainThreadCpuMicroseconds(readProcessTable(), [pgbouncer.pid]) },
  ];

  console.log("| ÷ PgBouncer | Primary's CPU | Router's CPU | Visits a second |\n| --- | ---: | ---: | ---: |");
  for (const [name, sslmode, text] of CASES) {
    writeFileSync(script, text);
    const results: Awaited<ReturnType<typeof measure>>[][] = [[], []];
    // The first two rounds warm up.
    for (let round = 0; round < 2 + rounds; round++)
      for (const [i, pooler] of poolers.entries()) results[i]!.push(await measure(pooler, sslmode, cluster.primaryPid));
    const cells = (['primary', 'pooler', 'rate'] as const).map(field => {
      const [ours, theirs] = results.map(side => side.slice(2).map(result => result[field]));
      const { median, least, greatest } = ratioOfRounds(ours!, theirs!)!;
      return `${median.toFixed(2)} (${least.toFixed(2)}–${greatest.toFixed(2)})`;
    });
    console.log(`| ${name} | ${cells.join(' | ')} |`);
  }
} finally {
  for (const cleanup of cleanups.reverse()) await cleanup();
}
