// Changes a function through a second proxy, beside the clients of the cluster's own.

import { readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { setTimeout as pause } from 'node:timers/promises';
import pg from 'pg';
import type { TestCluster } from '../support/cluster.ts';
import { spawnExternalProxy } from '../support/external-proxy.ts';

const PAUSE_MS = 500;
const define = (body: string): string =>
  `CREATE OR REPLACE FUNCTION soak_enter() RETURNS void LANGUAGE plpgsql AS $$ BEGIN ${body} END $$`;

/**
 * Until `endMs` (monotonic clock), makes a function set `work_mem`, calls it through the cluster's proxy, and takes the
 * change back. The other clients check that setting. Returns the number of migrations.
 */
export async function runMigrations(
  cluster: TestCluster,
  endMs: number,
  report: (what: string) => void,
): Promise<number> {
  const { router: password, superuser } = JSON.parse(readFileSync(join(cluster.data, 'secrets.json'), 'utf8'));
  const primary = new URL((await cluster.command('url', '--role', 'primary')).stdout.trim());
  const servers = Object.assign(primary, { username: 'understudy_router', password }).href;
  const users = join(cluster.data, 'users.txt');
  writeFileSync(users, `"postgres" "${superuser}"\n`, { mode: 0o600 });
  const env = { UNDERSTUDY_PROXY_PEERS: `127.0.0.1:${cluster.port}` };
  const proxy = await spawnExternalProxy(['--servers', servers, '--users', users], cluster.data, env);
  const migration = new pg.Client(Object.assign(new URL(cluster.url), { port: proxy.port }).href);
  let count = 0;
  try {
    await proxy.waitForLog(/listens/);
    await migration.connect();
    for (; performance.now() < endMs; count += 2) {
      await migration.query(define(''));
      const client = cluster.client();
      await client.connect();
      await pause(PAUSE_MS);
      await client.query('SELECT soak_enter()');
      await migration.query(define("SET work_mem = '77MB';"));
      await client.query('SELECT soak_enter()');
      await pause(PAUSE_MS);
      const { rows } = await client.query("SELECT current_setting('work_mem') AS mem").finally(() => client.end());
      if (rows[0].mem !== '77MB') report(`a setting from a changed function is lost: ${rows[0].mem}`);
    }
  } finally {
    await migration.end();
    await proxy.stop();
  }
  return count;
}
