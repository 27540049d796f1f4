import { existsSync } from 'node:fs';
import { join } from 'node:path';
import { expect, it, onTestFinished } from 'vitest';
import { Cluster } from '../support/cluster.ts';
import { expectDone, run } from '../support/program.ts';
import { until } from '../support/wait.ts';

const CONTENT = "select (select md5(string_agg(a::text, '' order by aid)) from pgbench_accounts a), count(*) from pgbench_history";

// Needs pg_dump 18 or 19, or micromamba.
it('a cluster is upgraded from 18 to 19, including the writes made during the copy', async () => {
  const [old, next] = [await Cluster.start(), await Cluster.prepare()];
  onTestFinished(() => next.destroy().finally(() => old.destroy()));
  const answer = async (cluster: Cluster, sql: string): Promise<string> => (await cluster.command('psql', '--', '-Atc', sql)).stdout;
  expectDone(await run('pgbench', ['-i', '-q', old.url]));
  const primary = (await old.command('url', '--role', 'primary')).stdout.trim();
  const up = next.up('--postgres', '19', '--from', primary, '--follow').then(expectDone);
  await Promise.race([up, until('the copy follows', () => existsSync(join(next.data, 'run', 'following')) || null)]);
  expectDone(await run('pgbench', ['-n', '-t', '200', old.url]));
  expectDone(await next.command('switch'));
  await up;
  expect(await answer(next, 'show server_version')).toMatch(/^19/);
  expect(await answer(next, CONTENT)).toMatch(/\|200$/m);
  expect(await answer(next, CONTENT)).toBe(await answer(old, CONTENT));
});
