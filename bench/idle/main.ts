// Measures the CPU use of an idle cluster's processes, in percent of one core, and the memory of its Node.js processes.
//
//     npm run bench -- idle [--seconds 30] [--settle 15] [--rounds 3] [--commits 0] [--against CHECKOUT] [--out DIR]
//
// `--settle` is the delay before measuring, in seconds. From the second minute on, the agents spend a few minutes on
// their daily verification of every data page. `--against` names a checkout of another build to measure alternately.
// With `--commits`, one client commits that many rows a second to a database with 80 tables. That keeps the cluster
// out of its idle mode, so the figures show the background work beside an application with little traffic.

import { chmodSync, mkdtempSync, readFileSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { parseArgs } from 'node:util';
import pg from 'pg';
import type { StatusDocument } from '../../packages/server/src/api/types.ts';
import { UNDERSTUDY_BIN } from '../../test/support/cluster.ts';
import { freePort } from '../../test/support/free-port.ts';
import { run } from '../../test/support/program.ts';
import { until } from '../../test/support/wait.ts';
import { cpuMicroseconds, memoryBytes, readProcessTable } from '../lib/process-times.ts';
import { markdownTable, publishResults } from '../lib/publish.ts';
import { median } from '../lib/stats.ts';

const { values } = parseArgs({
  options: {
    seconds: { type: 'string', default: '30' },
    settle: { type: 'string', default: '15' },
    rounds: { type: 'string', default: '3' },
    commits: { type: 'string', default: '0' },
    against: { type: 'string' },
    out: { type: 'string', default: 'bench-results' },
  },
});

type CpuShares = Readonly<Record<'agents' | 'servers' | 'primary' | 'router' | 'supervisor' | 'all', number>>;

/** `megabytes` is the PSS of the Node.js processes. */
type Usage = CpuShares & { readonly megabytes: number };

async function measure(bin: string): Promise<Usage> {
  const directory = mkdtempSync(join(tmpdir(), 'understudy-idle-'));
  // PostgreSQL's system account must be able to traverse the directory.
  chmodSync(directory, 0o755);
  const data = join(directory, 'data');
  const command = async (...args: string[]): Promise<string> => {
    const outcome = await run(process.execPath, [bin, ...args, '--data', data], {
      cwd: directory,
      env: { NO_COLOR: '1' },
    });
    if (outcome.code !== 0) throw new Error(`understudy ${args[0]}: ${outcome.stderr}`);
    return outcome.stdout.trim();
  };
  const http = await freePort();
  await command('up', '--detach', '--json', '--port', String(await freePort()), '--http-port', String(http));
  try {
    const status = await until('a healthy cluster', async () => {
      const response = await fetch(`http://127.0.0.1:${http}/status`).catch(() => null);
      const document = response === null ? null : ((await response.json()) as StatusDocument);
      return document?.verdict === 'healthy' ? document : null;
    });
    const stopCommits = Number(values.commits) > 0 ? await startCommits(await command('url')) : null;
    await sleep(Number(values.settle) * 1000);
    const shares = await sampleCpu(status, supervisorPid(data));
    await stopCommits?.();
    const servers = status.members.flatMap(({ postmasterPid }) => postmasterPid ?? []);
    return { ...shares, megabytes: (memoryBytes([supervisorPid(data)]) - memoryBytes(servers)) / 2 ** 20 };
  } finally {
    await command('down');
    rmSync(directory, { recursive: true, force: true });
  }
}

const SCHEMA_SQL = `DO $$ BEGIN FOR i IN 1..80 LOOP EXECUTE format(
  'CREATE TABLE t%s (id serial PRIMARY KEY, parent int REFERENCES t%s, n int DEFAULT 1 CHECK (n > 0))', i, greatest(i - 1, 1));
  END LOOP; END $$; ANALYZE`;

/** Starts the light traffic, and returns a function that ends it. */
async function startCommits(url: string): Promise<() => Promise<void>> {
  const client = new pg.Client(url);
  await client.connect();
  await client.query(SCHEMA_SQL);
  const timer = setInterval(() => void client.query('INSERT INTO t1 DEFAULT VALUES'), 1000 / Number(values.commits));
  return async () => {
    clearInterval(timer);
    await client.query('SELECT');
    await client.end();
  };
}

const supervisorPid = (data: string): number =>
  (JSON.parse(readFileSync(join(data, 'run', 'supervisor.json'), 'utf8')) as { pid: number }).pid;

async function sampleCpu({ members, router, primary }: StatusDocument, supervisor: number): Promise<CpuShares> {
  const servers = members.flatMap(({ postmasterPid }) => postmasterPid ?? []);
  const readCpuTimes = (): readonly number[] => {
    const table = readProcessTable();
    return [
      cpuMicroseconds(table, [supervisor]),
      cpuMicroseconds(table, servers),
      cpuMicroseconds(table, [router.pid ?? 0]),
      ownCpuMicroseconds(table, supervisor),
      cpuMicroseconds(table, [members.find(({ id }) => id === primary)?.postmasterPid ?? 0]),
    ];
  };
  const [before, beganAtMs] = [readCpuTimes(), performance.now()];
  await sleep(Number(values.seconds) * 1000);
  const after = readCpuTimes();
  const microseconds = (performance.now() - beganAtMs) * 1000;
  const [all, serverShare, routerShare, supervisorShare, primaryShare] = after.map(
    (value, i) => ((value - before[i]!) / microseconds) * 100,
  ) as [number, number, number, number, number];
  return {
    agents: all - serverShare - routerShare - supervisorShare,
    servers: serverShare,
    primary: primaryShare,
    router: routerShare,
    supervisor: supervisorShare,
    all,
  };
}

/** Returns a process's CPU time without that of its descendants. */
function ownCpuMicroseconds(table: ReturnType<typeof readProcessTable>, pid: number): number {
  const children = [...table].flatMap(([child, { parent }]) => (parent === pid ? [child] : []));
  return cpuMicroseconds(table, [pid]) - cpuMicroseconds(table, children);
}

const builds: Record<string, string> = { 'this build': UNDERSTUDY_BIN };
if (values.against !== undefined) builds[values.against] = join(values.against, 'packages/server/bin/understudy.mjs');
const seen: Record<string, Usage[]> = {};
for (let round = 0; round < Number(values.rounds); round++) {
  for (const [name, bin] of Object.entries(builds)) {
    const shares = await measure(bin);
    (seen[name] ??= []).push(shares);
    process.stderr.write(`${name}: ${shares.all.toFixed(1)} %\n`);
  }
}
const PARTS = ['agents', 'servers', 'primary', 'router', 'supervisor', 'all', 'megabytes'] as const;
const rows = Object.entries(seen).map(([name, rounds]) => [
  name,
  ...PARTS.map(part => median(rounds.map(each => each[part])).toFixed(part === 'megabytes' ? 0 : 2)),
]);
const table = markdownTable([
  ['', ...PARTS.map(part => (part === 'megabytes' ? 'Node.js, MB' : `${part}, % of a core`))],
  ...rows,
]);
process.stdout.write(table);
publishResults(values.out, 'idle', { seen }, table);
