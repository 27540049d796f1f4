import { spawn } from 'node:child_process';
import { cpSync, existsSync, mkdirSync, readdirSync, readFileSync, renameSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import pg from 'pg';
import { afterAll, beforeAll, describe, expect, it } from 'vitest';
import { startS3TestServer } from '../../../packages/archive/test/s3-server.ts';
import { lockDirectory } from '../../../packages/server/src/cluster-dir/lock.ts';
import { clusterPaths } from '../../../packages/server/src/cluster-dir/paths.ts';
import { primaryOf, TestCluster, UNDERSTUDY_BIN } from '../../support/cluster.ts';
import { expectSuccess, run, waitForExit } from '../../support/program.ts';
import { has } from '../../support/requirements.ts';
import { until } from '../../support/wait.ts';

let cluster: TestCluster;

beforeAll(async () => {
  cluster = await TestCluster.prepare();
  const config = join(cluster.parent, 'shop.yaml');
  writeFileSync(config, 'postgres: { log_min_duration_statement: 5s }\n');
  expectSuccess(
    await cluster.up('--replicas', '1', '--backups-to', join(cluster.parent, 'archive'), '--config', config),
  );
});

afterAll(async () => {
  await cluster?.destroy();
});

const command = (...args: string[]) => cluster.command(...args);

describe('backups', () => {
  let directory: string;

  it('are taken from a running cluster, and verified', async () => {
    await command(
      'psql',
      '--',
      '-c',
      'create table kept(i int)',
      '-c',
      'insert into kept select generate_series(1, 1000)',
    );
    const folder = join(cluster.parent, 'single');
    const created = await command('backup', 'create', '--into', folder, '--json');
    expect(created).toMatchObject({ code: 0 });
    ({ archive: directory } = JSON.parse(created.stdout) as { archive: string });
    for (const place of [folder, directory]) {
      expect(JSON.parse((await command('backup', 'list', place, '--json')).stdout)).toMatchObject({
        backups: [{ archive: directory, cluster: 'main' }],
      });
      expect(await command('backup', 'verify', place)).toMatchObject({ code: 0 });
    }
    for (const flags of [[], ['--dry-run']])
      expect(await command('backup', 'create', '--into', directory, ...flags)).toMatchObject({
        code: 1,
        stderr: expect.stringContaining('already holds an archive') as string,
      });
  });

  it("go to the cluster's archive by default, which list and verify also read while the cluster is stopped", async () => {
    const created = await command('backup', 'create', '--json');
    expect(created).toMatchObject({ code: 0 });
    const backup = JSON.parse(created.stdout) as { archive: string };
    expect(backup.archive).toBe(join(cluster.parent, 'archive'));
    expect(await command('backup', 'verify')).toMatchObject({ code: 0 });
    expectSuccess(await command('down'));
    expect(JSON.parse((await command('backup', 'list', '--json')).stdout).backups).toContainEqual(backup);
    expect(await command('backup', 'verify')).toMatchObject({ code: 0 });
    expectSuccess(await cluster.up('--config', join(cluster.parent, 'shop.yaml')));
  });

  it('with one corrupted byte fail verification', async () => {
    const corrupted = join(cluster.parent, 'damaged');
    cpSync(directory, corrupted, { recursive: true });
    const names = readdirSync(corrupted, { recursive: true, encoding: 'utf8' });
    const file = join(corrupted, names.find(name => name.includes('base.tar.000000'))!);
    const bytes = readFileSync(file);
    bytes[bytes.length >> 1]! ^= 0xff;
    writeFileSync(file, bytes);
    expect(await command('backup', 'verify', corrupted)).toMatchObject({
      code: 1,
      stderr: expect.stringContaining('is not a complete backup') as string,
    });
  });

  it('can seed a new cluster, which gets its own passwords', async () => {
    const restored = await TestCluster.prepare();
    expectSuccess(await restored.up('--replicas', '1', '--from', directory));
    try {
      const { stdout } = await restored.command('psql', '--', '-Atc', 'select count(*) from kept');
      expect(stdout.trim()).toBe('1000');
      expect(new URL(restored.url).password).not.toBe(new URL(cluster.url).password);
      expect(await restored.up('--from', directory)).toMatchObject({ code: 6 });
    } finally {
      await restored.destroy();
    }
  });
});

describe('an archive', () => {
  const rows = async (): Promise<string> =>
    (await command('psql', '--', '-Atc', 'select count(*) from kept')).stdout.trim();

  it('G12: restores the cluster to any point in time, and keeps the previous data, the configuration and the password of `postgres`', async () => {
    await cluster.waitForStatus('a base backup in the archive', ({ archive }) => (archive?.backups ?? 0) > 0);
    const before = await rows();
    const generated = new URL(cluster.url).password;
    await command('psql', '--', '-c', "alter role postgres password 'my-own'");
    const targetTime = new Date(Date.now() + 1).toISOString();
    await until('the target time has passed', () => new Date().toISOString() > targetTime);
    const query = async (text: string): Promise<unknown> => {
      const client = new pg.Client({
        host: '127.0.0.1',
        port: cluster.port,
        user: 'postgres',
        password: 'my-own',
        database: 'postgres',
      });
      await client.connect();
      try {
        return Object.values((await client.query<Record<string, unknown>>(text)).rows[0] ?? {})[0];
      } finally {
        await client.end();
      }
    };
    await query('delete from kept');
    await query("alter system set work_mem = '7MB'");
    expect(await command('restore', '--to', targetTime)).toMatchObject({ code: 2 });
    expect(await command('restore', '--to', targetTime, '--dry-run')).toMatchObject({ code: 0 });
    expect(await query('select count(*) from kept')).toBe('0');
    const restored = await command('restore', '--to', targetTime, '--yes');
    expect(restored).toMatchObject({
      code: 0,
      stderr: expect.stringContaining('The data from before the restore is in') as string,
    });
    expect(await query('select count(*) from kept')).toBe(before);
    expect(await query('show log_min_duration_statement')).toBe('5s');
    expect(await query('show work_mem')).toBe('7MB');
    await query(`alter role postgres password '${generated}'`);
  });

  it('stops no server for a restore that cannot succeed, and allows one restore at a time', async () => {
    const { postmasterPid } = primaryOf(await cluster.waitUntilHealthy());
    const paths = clusterPaths(cluster.data);
    const lock = await lockDirectory(paths.restoreLock);
    expect(await command('restore', '--to', 'latest', '--yes')).toMatchObject({
      code: 6,
      stderr: expect.stringContaining('Another `') as string,
    });
    await lock.release();
    renameSync(paths.preRestore, `${paths.preRestore}-aside`);
    writeFileSync(paths.preRestore, 'in the way');
    const failed = await command('restore', '--to', new Date().toISOString(), '--yes');
    expect(failed).toMatchObject({
      code: 1,
      stderr: expect.stringMatching(/cannot be restored: .*\n.*Nothing was changed/) as string,
    });
    expect(existsSync(paths.restoreStaging)).toBe(false);
    expect(primaryOf(await cluster.status())).toMatchObject({ postmasterPid });
    rmSync(paths.preRestore);
    renameSync(`${paths.preRestore}-aside`, paths.preRestore);
  });

  it.runIf(has('script'))('treats Ctrl-C at a confirmation prompt as no', async () => {
    const child = spawn('script', [
      '-qec',
      `'${process.execPath}' '${UNDERSTUDY_BIN}' destroy --data '${cluster.data}'`,
      '/dev/null',
    ]);
    child.stdout.on('data', (text: Buffer) => {
      if (text.toString().includes('[y/N]')) child.stdin.write('\u0003');
    });
    expect(await waitForExit(child, null, 30_000)).toMatchObject({
      code: 6,
      stdout: expect.stringContaining('was not confirmed') as string,
    });
  });

  it('finds the point in time just before a table was dropped', async () => {
    // The table is recreated and truncated afterwards, which must not be mistaken for the drop.
    const laterStatements = [
      'drop table kept',
      'create table kept (i int)',
      'insert into kept values (1)',
      'truncate kept',
    ];
    await command('psql', '--', ...laterStatements.flatMap(statement => ['-c', statement]));
    const restored = await command('restore', '--before', 'DROP TABLE kept;', '--yes');
    expect(restored).toMatchObject({
      code: 0,
      stderr: expect.stringMatching(/Transaction \d+ dropped kept in the database postgres at /) as string,
    });
    expect(await rows()).toBe('1000');
  });

  it('forks a copy that runs as its own cluster', async () => {
    await command('psql', '--', '-c', 'insert into kept values (-1)');
    const into = join(cluster.parent, 'copy');
    // The target already exists as an empty directory, like a mount point.
    mkdirSync(into);
    const forked = await command('fork', '--into', into);
    expect(forked).toMatchObject({ code: 0, stdout: expect.stringContaining(`down --data ${into}`) as string });
    expect(forked.stdout).not.toContain(cluster.data);
    const copy = (...args: string[]) => run(process.execPath, [UNDERSTUDY_BIN, ...args, '--data', into]);
    try {
      expect(
        (
          await run(process.execPath, [UNDERSTUDY_BIN, 'psql', '--data', into, '--', '-Atc', 'select min(i) from kept'])
        ).stdout.trim(),
      ).toBe('-1');
    } finally {
      expectSuccess(await copy('destroy', '--yes'));
    }
  });

  it.runIf(has('micromamba'))(
    'passes verification after restores, and so does a single backup of a later timeline in a bucket',
    async () => {
      expectSuccess(await command('backup', 'verify'));
      const s3 = await startS3TestServer(join(cluster.parent, 's3'));
      try {
        const place = s3.address('single');
        const created = await command('backup', 'create', '--into', place, '--json');
        expectSuccess(created);
        const backup = JSON.parse(created.stdout) as { id: string; timeline: number };
        expect(backup.timeline).toBeGreaterThan(1);
        expect(JSON.parse((await command('backup', 'list', place, '--json')).stdout)).toMatchObject({
          backups: [{ id: backup.id }],
        });
        expectSuccess(await command('backup', 'verify', place));
      } finally {
        await s3.close();
      }
    },
  );

  it('of a running cluster is not changed silently', async () => {
    const elsewhere = join(cluster.parent, 'elsewhere');
    expect(await cluster.up('--backups-to', elsewhere)).toMatchObject({
      code: 6,
      stderr: expect.stringContaining('needs-restart') as string,
    });
  });

  it('belongs to one cluster', async () => {
    const other = await TestCluster.prepare();
    const refused = await other.up('--backups-to', join(cluster.parent, 'archive'));
    expect(refused).toMatchObject({ code: 6, stderr: expect.stringContaining('archive-foreign') as string });
    await other.destroy().catch(() => undefined);
  });
});
