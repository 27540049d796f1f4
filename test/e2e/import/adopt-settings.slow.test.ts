import {
  appendFileSync,
  existsSync,
  readdirSync,
  readFileSync,
  readlinkSync,
  renameSync,
  rmSync,
  symlinkSync,
} from 'node:fs';
import { dirname, join } from 'node:path';
import pg from 'pg';
import { expect, it, onTestFinished } from 'vitest';
import { TestCluster } from '../../support/cluster.ts';
import { expectSuccess } from '../../support/program.ts';
import { has } from '../../support/requirements.ts';
import { PASSWORD, UnmanagedCluster } from '../../support/unmanaged-cluster.ts';
import { until } from '../../support/wait.ts';

it.runIf(has('postgresql-15'))('an adopted server keeps its command line settings and its WAL disk', async () => {
  const [unmanaged, cluster] = [await UnmanagedCluster.prepare(), await TestCluster.prepare()];
  const server = await unmanaged.primary('mine');
  onTestFinished(async () => {
    await cluster.command('down');
    rmSync(cluster.parent, { recursive: true, force: true });
    if (existsSync(join(server.data, 'postmaster.pid'))) unmanaged.stop(server);
    unmanaged.remove();
  });
  const [link, walDisk] = [join(server.data, 'pg_wal'), join(dirname(server.data), 'wal')];
  unmanaged.stop(server);
  renameSync(link, walDisk);
  symlinkSync(walDisk, link);
  appendFileSync(join(server.config, 'postgresql.conf'), "timezone = 'Europe/Oslo'\nbytea_output = escape\n");
  unmanaged.start(server, '-c timezone=Asia/Tokyo -c app.tenant=a');
  const ports = [`--port=${cluster.port}`, `--http-port=${cluster.httpPort}`];
  expectSuccess(await cluster.command('cluster', 'adopt', '--replicas=1', `--pgdata=${server.data}`, ...ports));
  // A clone on another machine has only this file, because postgresql.conf is outside the data directory.
  expect(readFileSync(join(server.data, 'understudy-inherited.conf'), 'utf8')).toContain("bytea_output = 'escape'");

  // The server has neither checksums nor wal_log_hints, so WAL that only it has leads to a new copy.
  const senders = await unmanaged.asSuperuser(server, async client => {
    // The sender of a base backup may end at any moment.
    const streaming = "select pid from pg_stat_replication where state in ('catchup', 'streaming')";
    const pids = (await client.query<{ pid: number }>(streaming)).rows.map(({ pid }) => pid);
    for (const pid of pids) process.kill(pid, 'SIGSTOP');
    await client.query('set synchronous_commit = local; create table diverged()');
    return pids;
  });
  appendFileSync(join(server.data, 'of-the-old-copy'), '');
  for (const pid of [unmanaged.pid(server), ...senders]) process.kill(pid, 'SIGKILL');
  const isCopiedAgain = (): boolean => existsSync(server.data) && !existsSync(join(server.data, 'of-the-old-copy'));
  await until(
    'n1 is copied again',
    async () => isCopiedAgain() && (await cluster.command('status')).code === 0,
    120_000,
  );
  expect(readlinkSync(link)).toBe(walDisk);
  expect(readdirSync(walDisk)).toContain('00000002.history');

  const { members } = JSON.parse((await cluster.command('status', '--json')).stdout) as { members: { port: number }[] };
  expect(members).toHaveLength(2);
  for (const { port } of members) {
    const client = new pg.Client({ host: '127.0.0.1', port, user: 'app', password: PASSWORD, database: 'shop' });
    await client.connect();
    const { rows } = await client.query("select current_setting('timezone') || current_setting('app.tenant') as text");
    await client.end();
    expect(rows).toEqual([{ text: 'Asia/Tokyoa' }]);
  }
});
