// Measures the pause of a physical import onto three machines (namespaces): the time from the start of
// `cluster finish-import` to the first commit through a proxy. Rounds alternate between an empty and a full source.
//
//     npm run bench -- import [--size-mb 2048] [--rounds 3] [--out DIR]
//
// Requires root, etcd, iproute2, nftables, Debian's postgresql-15, and five times the data on disk.

import { appendFileSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import { parseArgs } from 'node:util';
import { pollUntil, succeeds } from '@understudy/os';
import pg from 'pg';
import { Machines } from '../test/machines/machines.ts';
import { UNDERSTUDY_BIN } from '../test/support/cluster.ts';
import { run } from '../test/support/program.ts';
import { PASSWORD, UnmanagedCluster, type UnmanagedServer } from '../test/support/unmanaged-cluster.ts';
import { markdownTable, publishResults } from './lib/publish.ts';

const { values } = parseArgs({
  options: {
    'size-mb': { type: 'string', default: '2048' },
    rounds: { type: 'string', default: '3' },
    out: { type: 'string', default: 'bench-results' },
  },
});
const TIMEOUT_MS = 240_000;
const unmanaged = await UnmanagedCluster.prepare();

async function createSource(name: string, sizeMb: number): Promise<UnmanagedServer> {
  const server = await unmanaged.primary(name);
  appendFileSync(join(server.config, 'pg_hba.conf'), 'host all,replication copier all scram-sha-256\n');
  await unmanaged.asSuperuser(server, client =>
    client.query(`alter role copier superuser;
      create table items as select n, repeat('x', 1900) from generate_series(1, ${sizeMb * 512}) n`),
  );
  await unmanaged.asSuperuser(server, client => client.query('vacuum (freeze, analyze)'));
  unmanaged.stop(server);
  return server;
}

async function waitFor(what: string, intervalMs: number, isDone: () => Promise<boolean>): Promise<void> {
  if (!(await pollUntil(async () => (await isDone()) || null, { intervalMs, timeoutMs: TIMEOUT_MS })))
    throw new Error(`${what} did not succeed`);
}

/** Returns the pause in seconds. */
async function cutOver(machines: Machines): Promise<number> {
  const command = [
    UNDERSTUDY_BIN,
    'cluster',
    'finish-import',
    '--data',
    join(machines.network.directory, 'data', 'n1'),
  ];
  await waitFor('the dry run', 1000, async () => (await run(process.execPath, [...command, '--dry-run'])).code === 0);
  const write = async (): Promise<void> => {
    const client = new pg.Client(machines.url()).on('error', () => undefined);
    await client.connect();
    await client.query('insert into items values (0)').finally(() => client.end());
  };
  const beganAtMs = performance.now();
  const finished = run(process.execPath, command, { timeoutMs: TIMEOUT_MS });
  await waitFor('a write', 20, () => succeeds(write()));
  const seconds = (performance.now() - beganAtMs) / 1000;
  const { code, stderr } = await finished;
  if (code !== 0) throw new Error(stderr);
  return seconds;
}

async function measure(server: UnmanagedServer): Promise<number> {
  let pause = Promise.resolve(Number.NaN);
  const environment = { UNDERSTUDY_PROVIDER: 'system', UNDERSTUDY_INITIAL_MEMBERS: '3', UNDERSTUDY_MEMORY: '512MB' };
  try {
    const machines = await Machines.start(environment, 'one-clock', UNDERSTUDY_BIN, async starting => {
      const host = starting.network.address(254);
      unmanaged.start(server, `-h ${host}`);
      const from = `postgresql://copier:${encodeURIComponent(PASSWORD)}@${host}:${server.port}`;
      rmSync(join(starting.network.directory, 'machines'), { recursive: true });
      await starting.init('--from', from, '--follow');
      pause = cutOver(starting);
    });
    return await pause.finally(() => machines.stop());
  } finally {
    unmanaged.stop(server);
  }
}

const rounds: { empty: number; full: number }[] = [];
try {
  const [empty, full] = [await createSource('empty', 0), await createSource('full', Number(values['size-mb']))];
  while (rounds.length < Number(values.rounds)) rounds.push({ empty: await measure(empty), full: await measure(full) });
} finally {
  unmanaged.remove();
}
const rows = rounds.map(({ empty, full }) => [empty, full, full / empty].map(value => value.toFixed(2)));
const table = markdownTable([['empty s', `${values['size-mb']} MB s`, 'ratio'], ...rows]);
process.stdout.write(table);
publishResults(values.out, 'import', { ...values, rounds }, table);
