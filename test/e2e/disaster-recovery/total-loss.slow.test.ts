// A cluster on one machine loses its directory. test/long/everything-is-lost-guide.slow.test.ts covers several.

import { appendFileSync, mkdirSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import pg from 'pg';
import { afterEach, beforeEach, expect, it } from 'vitest';
import { findCodeBlock } from '../../machines/doc-commands.ts';
import { primaryOf, TestCluster } from '../../support/cluster.ts';
import { expectSuccess, run } from '../../support/program.ts';
import { until } from '../../support/wait.ts';

const RULES = 'host all intern all reject\nhost all all all scram-sha-256\n';

let cluster: TestCluster;
let archive: string;

beforeEach(async () => {
  cluster = await TestCluster.prepare();
  archive = join(cluster.parent, 'archive');
});
afterEach(() => cluster.destroy());

const writeYaml = (text: string): void => writeFileSync(join(cluster.parent, 'understudy.yaml'), text);
const command = async (...args: string[]): Promise<string> => {
  const result = await cluster.command(...args);
  expectSuccess(result);
  return result.stdout;
};
const listRecords = (): string[] =>
  readdirSync(join(archive, 'configuration'))
    .sort()
    .map(name => join(archive, 'configuration', name));

async function query(sql: string, url = cluster.url): Promise<string> {
  const client = new pg.Client(url);
  await client.connect();
  return (await client.query({ text: sql, rowMode: 'array' }).finally(() => client.end())).rows?.join();
}

async function start(yaml = ''): Promise<void> {
  writeYaml(`replicas: 1\nbackups: { to: ${archive} }\n${yaml}`);
  expectSuccess(await cluster.up());
  await cluster.waitForStatus('a base backup', ({ archive }) => archive?.oldestAtMs != null);
  await query("CREATE ROLE intern LOGIN PASSWORD 'pw'");
}

async function setRules(): Promise<void> {
  writeFileSync(join(cluster.parent, 'rules.conf'), RULES);
  await command('config', 'access', 'set', 'rules.conf');
}

/** Returns a time that lies after all changes so far, and before all later ones. */
async function archiveAll(): Promise<string> {
  const nowMs = Date.now() + 1;
  await cluster.waitForStatus('the present in the archive', ({ archive }) => archive!.newestAtMs! > nowMs);
  return new Date(nowMs).toISOString();
}

async function lose(): Promise<void> {
  await command('down');
  rmSync(cluster.data, { recursive: true });
}

/** Returns what `up` has printed. */
async function restore(...options: string[]): Promise<string> {
  const ports = ['--port', String(cluster.port), '--http-port', String(cluster.httpPort)];
  const result = await cluster.command(
    'up',
    '--detach',
    ...ports,
    '--from',
    archive,
    '--backups-to',
    'none',
    ...options,
  );
  expectSuccess(result);
  expectSuccess(await cluster.up('--backups-to', 'none'));
  return result.stderr.replace(/\s+/g, ' ');
}

const admitsIntern = (port = cluster.port): Promise<boolean> =>
  query('SELECT', `postgresql://intern:pw@127.0.0.1:${port}/postgres`).then(
    () => true,
    (error: pg.DatabaseError) => (error.code === '28000' ? false : Promise.reject(error)),
  );

it('G12: a new cluster and a fork have the rules and settings of the restored moment', async () => {
  await start('postgres: { work_mem: 5MB, max_connections: 210 }\nacks: 1\nmaxLossBytes: 12345');
  const early = await archiveAll();
  await setRules();
  await command('config', 'set', 'timezone', 'Asia/Tokyo');
  await command('config', 'set', 'whenAlone', 'block');
  await command('config', 'set', 'proxy.poolSize', '17');
  await command('switchover', '--yes');
  await cluster.waitUntilHealthy();
  await query("ALTER SYSTEM SET lock_timeout = '7s'");
  await until('the shared setting', async () => (await command('config', 'get')).includes('lock_timeout'));
  const primary = primaryOf(await cluster.status()).id;
  appendFileSync(join(cluster.memberDirectory(primary), 'data', 'user.conf'), "temp_buffers = '9MB'\n");
  const late = await archiveAll();
  await command('config', 'set', 'timezone', 'Asia/Seoul');
  await archiveAll();
  const SETTINGS = `SELECT current_setting(name) FROM unnest('{timezone,lock_timeout,temp_buffers,work_mem,max_connections}'::text[]) name`;

  const fork = await TestCluster.prepare();
  try {
    await command('fork', '--at', late, '--into', fork.data);
    const url = (await fork.command('url')).stdout.trim();
    expect(await query(SETTINGS, url)).toBe('Asia/Tokyo,7s,9MB,5MB,210');
    expect(await admitsIntern(Number(new URL(url).port))).toBe(false);
  } finally {
    await fork.destroy();
  }

  await lose();
  writeYaml('replicas: 1');
  expect(await restore('--at', late)).toMatch(/settings are those of that moment.*backups\.to/);
  expect([await query(SETTINGS), await admitsIntern()]).toEqual(['Asia/Tokyo,7s,9MB,5MB,210', false]);
  expect(await command('config', 'access', 'get')).toBe(RULES);
  expect(await command('config', 'get')).toMatch(/^(?=.*Tokyo)(?=.*block)(?=.*poolSize)(?=.*work_mem)/s);
  const { state } = JSON.parse(readFileSync(join(cluster.data, 'state.json'), 'utf8'));
  expect(state.durability).toMatchObject({ whenAlone: 'block', maxLossBytes: 12345 });
  await command('config', 'access', 'reset');
  expect(await admitsIntern()).toBe(true);

  await lose();
  writeYaml('replicas: 0\npostgres: { work_mem: 6MB }');
  expect(await restore('--at', early)).toContain('replaces the archived value of work_mem');
  expect([await query(SETTINGS), await admitsIntern()]).toEqual([expect.stringMatching(/,0,8MB,6MB,210$/), true]);
});

it('every command leads to the restore, and the guide completes it', async () => {
  await start();
  await command('config', 'set', 'whenAlone', 'block');
  await query('CREATE TABLE orders AS SELECT 7');
  await lose();
  expect(await command('backup', 'list')).toContain('full');
  expect(await command('backup', 'verify')).toContain('is complete');
  const commands = ['restore --to latest --yes', 'fork --at latest', 'up --detach', 'status', 'url', 'psql', 'doctor'];
  for (const line of [...commands, 'backup create', 'config get', 'events', 'logs']) {
    const { code, stdout, stderr } = await cluster.command(...line.split(' '));
    expect([line, code === 0, (stdout + stderr).replace(/\s+/g, ' ')]).toEqual([
      line,
      false,
      expect.stringContaining(`--from ${archive}`),
    ]);
  }

  writeYaml(`backups: { to: ${archive}, keyFile: lost.key }`);
  expect((await cluster.command('status')).stderr.replace(/\s+/g, ' ')).toMatch(/key file.*no cluster.*--from/);

  // Without a replica, `whenAlone: block` must not keep the restored cluster from accepting writes.
  const place = (text: string): string => text.replaceAll('/mnt/backups/shop', archive);
  const settings = `data: ${cluster.data}\nreplicas: 0\nport: ${cluster.port}\nhttpPort: ${cluster.httpPort}\n`;
  writeYaml(settings + place(findCodeBlock('everything-is-lost.md', 'shop-2')).replace(/.*keyFile.*\n/, ''));
  const script = `understudy() { "${process.execPath}" "${cluster.bin}" "$@"; }\n${place(findCodeBlock('everything-is-lost.md', 'up --detach'))}`;
  expectSuccess(
    await run('bash', ['-e', '-c', script], {
      cwd: cluster.parent,
      env: { UNDERSTUDY_MEMBER_PORT: String(cluster.memberPort) },
    }),
  );
  await command('down');
  expectSuccess(await cluster.up());
  expect(await query('DELETE FROM orders RETURNING *')).toBe('7');
  await cluster.waitForStatus('a backup in the new archive', ({ archive }) => archive?.oldestAtMs != null);
});

it('`up` warns that its cluster is empty if it cannot tell whether the archive exists', async () => {
  mkdirSync(archive);
  writeFileSync(join(archive, 'archive.json'), '{');
  writeYaml(`replicas: 0\nbackups: { to: ${archive} }`);
  const ports = ['--port', String(cluster.port), '--http-port', String(cluster.httpPort)];
  const { stderr } = await cluster.command('up', '--detach', ...ports);
  expect(stderr.replace(/\s+/g, ' ')).toMatch(new RegExp(`NEW AND EMPTY.*--from ${archive}`));
});

it('a restore in place takes the files from the archive if only the members are lost', async () => {
  await start();
  await setRules();
  await command('config', 'set', 'timezone', 'Asia/Tokyo');
  appendFileSync(join(cluster.memberDirectory('n1'), 'data', 'user.conf'), "temp_buffers = '9MB'\n");
  await archiveAll();
  await command('down');
  rmSync(join(cluster.data, 'members'), { recursive: true });
  await command('restore', '--to', 'latest', '--yes');
  expectSuccess(await cluster.up());
  const settings = await query("SELECT current_setting('timezone'), current_setting('temp_buffers')");
  expect([settings, await admitsIntern(), await admitsIntern(cluster.memberPort)]).toEqual([
    'Asia/Tokyo,9MB',
    false,
    false,
  ]);
});

it('a restore names what a damaged or older archive lacks', async () => {
  await start();
  await setRules();
  await command('config', 'set', 'timezone', 'Asia/Tokyo');
  await archiveAll();
  await command('backup', 'create');
  appendFileSync(join(cluster.memberDirectory('n1'), 'data', 'user.conf'), 'work_mem = plenty\n');
  await archiveAll();
  await lose();
  expect(await restore()).toMatch(/PostgreSQL rejects the later ones.*work_mem/);
  expect([await query('SHOW timezone'), await admitsIntern()]).toEqual(['Asia/Tokyo', false]);

  await lose();
  const newest = listRecords().at(-1)!;
  writeFileSync(newest, '{');
  for (const args of [
    ['backup', 'verify'],
    ['up', '--detach', '--from', archive, '--backups-to', 'none'],
  ])
    expect(await cluster.command(...args)).toMatchObject({
      code: 1,
      stderr: expect.stringContaining('configuration/'),
    });
  rmSync(newest);
  expect(await restore()).toContain('MAY BE OUTDATED');

  // Earlier versions wrote no records.
  await lose();
  rmSync(join(archive, 'configuration'), { recursive: true });
  expect(await restore()).toContain('THOSE OF THE BASE BACKUP');
  expect([await query('SHOW timezone'), await command('config', 'access', 'get')]).toEqual(['Asia/Tokyo', RULES]);
});

it('a single backup has the configuration too', async () => {
  await start('postgres: { work_mem: 5MB }');
  await setRules();
  await command('config', 'set', 'proxy.poolSize', '17');
  archive = (await command('backup', 'create', '--into', 'single')).split('\n')[0]!;
  await lose();
  writeYaml('replicas: 0');
  expect(await restore()).toContain('settings are those of that moment');
  expect([await query('SHOW work_mem'), await admitsIntern()]).toEqual(['5MB', false]);
  expect(await command('config', 'get')).toContain('proxy.poolSize');
});
