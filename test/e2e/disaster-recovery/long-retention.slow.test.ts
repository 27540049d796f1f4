import { readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import pg from 'pg';
import { expect, it, onTestFinished } from 'vitest';
import type { BackupRetention } from '../../../packages/server/src/cli/commands/backup/list.ts';
import { TestCluster } from '../../support/cluster.ts';
import { expectSuccess } from '../../support/program.ts';
import { until } from '../../support/wait.ts';

const DAY_MS = 86_400_000;

async function query(url: string, sql: string): Promise<unknown> {
  const client = new pg.Client(url);
  await client.connect();
  return (await client.query({ text: sql, rowMode: 'array' }).finally(() => client.end())).rows?.[0]?.[0];
}

it('G12: a monthly backup outlasts its WAL, raises no alarm, and restores its own moment', async () => {
  const [cluster, fork] = [await TestCluster.prepare(), await TestCluster.prepare()];
  onTestFinished(async () => void (await Promise.all([cluster.destroy(), fork.destroy()])));
  const archive = join(cluster.parent, 'archive');
  const command = async (...args: string[]): Promise<string> => {
    const result = await cluster.command(...args);
    expectSuccess(result);
    return result.stdout;
  };
  const list = async (): Promise<BackupRetention[]> => JSON.parse(await command('backup', 'list', '--json')).retention;
  const takeBackup = async (n: number): Promise<void> => {
    await query(cluster.url, `CREATE TABLE IF NOT EXISTS t (n int); INSERT INTO t VALUES (${n})`);
    await command('backup', 'create');
  };
  const yaml = `replicas: 1\nbackups: { to: ${archive}, every: 100d, at: '02:30 Europe/Berlin', keepMonthly: 2 }`;
  writeFileSync(join(cluster.parent, 'understudy.yaml'), yaml);
  expectSuccess(await cluster.up());
  await cluster.waitForStatus('a base backup', ({ archive }) => archive?.oldestAtMs != null);
  await takeBackup(1);
  await command('switchover', '--yes');
  await cluster.waitUntilHealthy();
  for (const n of [2, 3, 4]) await takeBackup(n);
  await command('down');

  const ids = (await list()).map(({ id }) => id);
  const monthStartMs = (back: number): number => Date.UTC(new Date().getUTCFullYear(), new Date().getUTCMonth() - back);
  const times = [monthStartMs(4), monthStartMs(3), monthStartMs(2), monthStartMs(2) + DAY_MS, Date.now() - 8 * DAY_MS];
  for (const [i, id] of ids.entries()) {
    const path = join(archive, 'base', id, 'backup.json');
    writeFileSync(path, JSON.stringify({ ...JSON.parse(readFileSync(path, 'utf8')), endedAtMs: times[i] }));
  }
  const listWal = (): string[] => readdirSync(join(archive, 'wal'), { recursive: true, encoding: 'utf8' }).sort();
  const walBefore = listWal();
  expectSuccess(await cluster.up());
  await until('a test restore after the cleanup', async () => (await cluster.status()).archive?.provenAtMs);
  expect(
    (await list()).map(({ id, kept, isStandalone }) => [id, kept?.map(each => each.reason), isStandalone]),
  ).toEqual([
    [ids[1], ['monthly'], true],
    [ids[2], ['monthly'], true],
    [ids[4], ['window', 'monthly'], undefined],
  ]);
  expect(walBefore.filter(name => !listWal().includes(name)).length).toBeGreaterThan(2);
  expect(await command('backup', 'list')).toMatch(/kept at least until .* \(monthly; only its own moment\)/);
  expect(await command('backup', 'verify')).toContain('is complete');
  expect(await cluster.status()).toMatchObject({ verdict: 'healthy', archive: { why: null, oldestAtMs: times[4] } });

  // A record can come back, as from a bucket's earlier version, so its backup must stay complete meanwhile.
  const recordPath = join(archive, 'base', ids[1]!, 'backup.json');
  const record = readFileSync(recordPath);
  writeFileSync(recordPath, '{');
  await command('config', 'set', 'backups.testRestoreEvery', '8d');
  await cluster.waitForStatus('a backup in its place', ({ archive }) => (archive?.lastBackupAtMs ?? 0) > times[4]!);
  writeFileSync(recordPath, record);

  const between = await cluster.command('fork', '--at', new Date(times[3]!).toISOString());
  expect(between.stderr.replace(/\s+/g, ' ')).toContain('whose ID can be given as the time');
  await command('fork', '--at', ids[1]!, '--into', fork.data);
  expect(await query((await fork.command('url')).stdout.trim(), 'SELECT max(n) FROM t')).toBe(1);
  await command('restore', '--to', ids[2]!, '--yes');
  expect(await query(cluster.url, 'SELECT max(n) FROM t')).toBe(2);
  await cluster.waitForStatus('a backup of the restored data', ({ archive }) => (archive?.oldestAtMs ?? 0) > times[4]!);
  await cluster.waitUntilHealthy();
  expect(await command('backup', 'verify')).toContain('is complete');

  rmSync(join(archive, 'wal', '00000001'), { recursive: true });
  expect((await cluster.command('backup', 'verify')).stderr).toContain(ids[1]);
}, 300_000);
