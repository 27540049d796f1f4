// Measures how long a writer pauses in an upgrade from PostgreSQL 17 to 18 on three machines (namespaces), beside
// a bare stop, `pg_upgrade --link` and start of a copy of the same data. Both sides have run initdb and a checkpoint
// beforehand, and use the same programs and number of jobs.
//
//     npm run bench -- upgrade [--scale 200] [--fillfactor 100] [--rounds 1] [--out DIR]
//
// Requires root, etcd, iproute2, nftables, micromamba, and ten times the data on disk. pgbench scale 200 is 3 GB.
// `--scale 23 --fillfactor 10` gives files of that size in a fraction of the time.

import { rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { parseArgs } from 'node:util';
import { choosePostgresOsAccount, makePrivateDirectory, runCommand, sleep } from '@understudy/os';
import { ensureCondaBinaries } from '@understudy/postgres/install';
import pg from 'pg';
import { Machines } from '../test/machines/machines.ts';
import { markdownTable, publishResults } from './lib/publish.ts';

const { values } = parseArgs({
  options: {
    scale: { type: 'string', default: '200' },
    fillfactor: { type: 'string', default: '100' },
    rounds: { type: 'string', default: '1' },
    out: { type: 'string', default: 'bench-results' },
  },
});
const TIMEOUT_MS = 1_800_000;
const account = await choosePostgresOsAccount();
const [oldBin, newBin] = [await ensureCondaBinaries(17, account), await ensureCondaBinaries(18, account)];

/** Runs a script as PostgreSQL's account, and returns its duration in seconds. */
async function shell(script: string): Promise<number> {
  const beganAtMs = performance.now();
  const { exitCode, stdout, stderr } = await runCommand(account, '/bin/sh', ['-ec', script], { timeoutMs: TIMEOUT_MS });
  if (exitCode !== 0) throw new Error(`${script}\n${stdout}${stderr}`);
  return (performance.now() - beganAtMs) / 1000;
}

async function measureBare(machines: Machines): Promise<number> {
  const directory = join(machines.network.directory, 'bare');
  const { id } = (await machines.whenHealthy()).members.find(({ role }) => role === 'replica')!;
  await makePrivateDirectory(account, directory);
  await machines.stopService(machines.addressOf(id));
  await shell(
    `cd ${directory}; cp -a ../data/${id}/members/${id}/data old; rm -r old/standby.signal old/pg_replslot/*`,
  );
  machines.startService(machines.addressOf(id));
  writeFileSync(join(directory, 'old/postgresql.conf'), '');
  writeFileSync(join(directory, 'old/pg_hba.conf'), 'local all all trust\n');
  const start = `start -t ${TIMEOUT_MS / 1000} -l log -o "-h '' -k ${directory}"`;
  const psql = `${newBin}/psql -h ${directory} -U postgres -c`;
  try {
    await shell(
      `cd ${directory}; ${oldBin}/pg_ctl -D old ${start}; ${psql} checkpoint
      ${newBin}/initdb -U postgres --wal-segsize $(${psql} 'show wal_segment_size' -At | tr -d MB) new; sync`,
    );
    await machines.whenHealthy(TIMEOUT_MS);
    return await shell(`cd ${directory}; ${oldBin}/pg_ctl -D old stop
      ${newBin}/pg_upgrade --link --jobs 4 -U postgres -b ${oldBin} -d old -D new
      ${newBin}/pg_ctl -D new ${start}; ${psql} 'insert into pgbench_history default values'`);
  } finally {
    await shell(`cd ${directory}; ${oldBin}/pg_ctl -D old stop || ${newBin}/pg_ctl -D new stop || true`);
    rmSync(directory, { recursive: true });
  }
}

/** Returns the writer's longest wait, from the request until the replicas are back. */
async function measureCluster(machines: Machines): Promise<number> {
  const client = new pg.Client(machines.url());
  await client.connect();
  let [longestMs, isWriting] = [0, true];
  const write = async (): Promise<void> => {
    for (; isWriting; await sleep(20)) {
      const beganAtMs = performance.now();
      await client.query('insert into pgbench_history default values');
      longestMs = Math.max(longestMs, performance.now() - beganAtMs);
    }
    await client.end();
  };
  const upgrade = async (): Promise<void> => {
    const { code, stderr } = await machines.command(0, 'cluster', 'upgrade', '--postgres', '18', '--yes');
    isWriting = false;
    if (code !== 0) throw new Error(stderr);
  };
  await Promise.all([write(), upgrade()]);
  return longestMs / 1000;
}

const rounds: { bare: number; cluster: number }[] = [];
while (rounds.length < Number(values.rounds)) {
  const machines = await Machines.start({
    UNDERSTUDY_PROVIDER: 'conda',
    UNDERSTUDY_POSTGRES_MAJOR: '17',
    UNDERSTUDY_MEMORY: '512MB',
  });
  machines.commandTimeoutMs = TIMEOUT_MS;
  try {
    await shell(
      `${oldBin}/pgbench -i -I dtGvp -F ${Number(values.fillfactor)} -s ${Number(values.scale)} ${machines.url()}`,
    );
    // The copy of a replica then needs little recovery.
    await shell(`${oldBin}/psql -c checkpoint ${machines.url()}`);
    await machines.whenStatus('replay', ({ members }) => members.every(({ lagBytes }) => !lagBytes), TIMEOUT_MS);
    rounds.push({ bare: await measureBare(machines), cluster: await measureCluster(machines) });
  } finally {
    await machines.stop();
  }
}
const rows = rounds.map(({ bare, cluster }) => [bare, cluster, cluster / bare].map(value => value.toFixed(2)));
const table = markdownTable([['bare s', 'Understudy s', 'ratio'], ...rows]);
process.stdout.write(table);
publishResults(values.out, 'upgrade', { ...values, rounds }, table);
