// Follows docs/operating/encrypted-backups.md and docs/operating/restore-by-hand.md.

import { cpSync, existsSync, readdirSync, readFileSync, renameSync, statSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { afterAll, beforeAll, describe, expect, it, onTestFinished } from 'vitest';
import { findCodeBlock } from '../../machines/doc-commands.ts';
import { TestCluster } from '../../support/cluster.ts';
import { freePort } from '../../support/free-port.ts';
import { expectSuccess, run } from '../../support/program.ts';
import { DEBIAN_BIN, hasSystemWith } from '../../support/requirements.ts';
import { until } from '../../support/wait.ts';

const BINARIES = ['--replicas', '1', '--provider', 'system', '--bin-dir', DEBIAN_BIN];
const COUNT = ['psql', '--', '-Atc', 'SELECT count(*) FROM t'];

const listFiles = (directory: string): readonly string[] =>
  readdirSync(directory, { recursive: true, encoding: 'utf8' })
    .map(name => join(directory, name))
    .filter(path => !path.endsWith('.gitignore') && statSync(path, { throwIfNoEntry: false })?.isFile());

const listPlainFiles = (directory: string): readonly string[] =>
  listFiles(directory).filter(path => !readFileSync(path, 'latin1').startsWith('age-encryption.org/v1\n'));

describe.runIf(hasSystemWith('age', 'age-keygen', 'zstd', 'postgresql-15'))('encrypted backups', () => {
  let cluster: TestCluster;
  const path = (name: string): string => join(cluster.parent, name);
  const succeed = async (...args: string[]): Promise<string> => {
    const result = await cluster.command(...args);
    expectSuccess(result);
    return result.stdout;
  };
  const insert = () => succeed('psql', '--', '-c', 'INSERT INTO t DEFAULT VALUES');
  const waitForArchive = (sinceMs = Date.now()) =>
    cluster.waitForStatus('archived WAL', ({ archive }) => !!archive?.backups && archive.newestAtMs! > sinceMs);

  async function prepareOther(): Promise<TestCluster> {
    const other = await TestCluster.prepare();
    onTestFinished(() => other.destroy());
    return other;
  }

  beforeAll(async () => {
    cluster = await TestCluster.prepare();
    for (const name of ['old.key', 'new.key']) expectSuccess(await run('age-keygen', ['-o', path(name)]));
    cpSync(path('old.key'), path('backups.key'));
  });
  afterAll(() => cluster?.destroy());

  it('are refused for an archive that is not encrypted, and begin in a new place', async () => {
    expectSuccess(await cluster.up(...BINARIES, '--backups-to', 'plain'));
    await succeed('psql', '--', '-c', 'CREATE TABLE t (n int)');
    await waitForArchive();
    await succeed('down');
    const refusal = await cluster.up('--backups-key-file', 'backups.key');
    expect(refusal.stdout + refusal.stderr).toContain('the archive is not encrypted');
    expectSuccess(await cluster.up('--backups-to', 'archive', '--backups-key-file', 'backups.key'));
    expect(await cluster.command('backup', 'verify', 'plain')).toMatchObject({
      code: 1,
      stderr: expect.stringContaining('the archive is not encrypted'),
    });
    await succeed('backup', 'verify', 'plain', '--backups-key-file', 'none');
  });

  it('go on after a start that does not repeat the setting, and include single backups', async () => {
    await succeed('down');
    expectSuccess(await cluster.up());
    await insert();
    await succeed('backup', 'create');
    await succeed('backup', 'create', '--into', 'single');
    for (const place of ['archive', 'single']) await succeed('backup', 'verify', place);
    expect(listPlainFiles(path('single'))).toEqual([]);
    expect((await cluster.command('doctor')).stdout).toContain(`encrypted with ${path('backups.key')}`);
  });

  it('can be forked and restored in place', async () => {
    const moment = new Date().toISOString();
    await insert();
    const fork = await prepareOther();
    await succeed('fork', '--at', moment, '--into', fork.data);
    expect((await fork.command(...COUNT)).stdout).toBe('1\n');
    await succeed('restore', '--to', moment, '--yes');
    expect(await succeed(...COUNT)).toBe('1\n');
  });

  it('raise an alarm while the key file is gone, and lose nothing', async () => {
    await waitForArchive();
    renameSync(path('backups.key'), path('away.key'));
    await insert();
    // A test restore that is under way may raise its own alarm first.
    const { archive } = await cluster.waitForStatus('the alarm', status => status.archive?.alarm === 'archive-failing');
    expect(archive!.why).toContain('the key file');
    renameSync(path('away.key'), path('backups.key'));
    await waitForArchive();
    await succeed('backup', 'verify');
  });

  it('can be restored by hand, across a change of the timeline', async () => {
    await succeed('down');
    const { backups } = JSON.parse(await succeed('backup', 'list', '--json'));
    const commands = findCodeBlock('restore-by-hand.md', 'age --decrypt').replaceAll('6543', String(await freePort()));
    const script = [
      commands.replace(/^KEY=.*/m, `KEY=old.key ARCHIVE=archive BACKUP=${backups[0].id}`),
      `psql -h /tmp -p ${/port=(\d+)/.exec(commands)![1]} -Atc 'SELECT count(*) FROM t'`,
    ];
    const directory = (await prepareOther()).parent;
    for (const name of ['archive', 'old.key']) cpSync(path(name), join(directory, name), { recursive: true });
    writeFileSync(
      join(directory, 'restore.sh'),
      `trap 'pg_ctl stop -D data -m immediate || cat restore.log' EXIT\n${script.join('\n')}`,
    );
    expectSuccess(await run('chown', ['-R', 'postgres', directory]));
    const env = { PATH: `${DEBIAN_BIN}:${process.env['PATH']}` };
    const result = await run('runuser', ['-u', 'postgres', '--', 'bash', 'restore.sh'], { cwd: directory, env });
    expect(result).toMatchObject({ code: 0, stdout: expect.stringMatching(/^2$/m) });
  });

  it('get a new key without a restart, which alone restores the later backups', async () => {
    expectSuccess(await cluster.up());
    await waitForArchive();
    writeFileSync(path('backups.key'), readFileSync(path('new.key')), { flag: 'a' });
    const withNewKey = (command: string) => cluster.command('backup', command, '--backups-key-file', 'new.key');
    await until('the records have the new key', async () => (await withNewKey('list')).code === 0);
    await insert();
    await succeed('backup', 'create');
    expect(await withNewKey('verify')).toMatchObject({ code: 1, stderr: expect.stringContaining('needs the key') });
    await succeed('backup', 'verify');
    const restored = await prepareOther();
    const from = [...BINARIES, '--from', path('archive')];
    const refusal = await restored.up(...from);
    expect(refusal.stdout + refusal.stderr).toContain('backups.keyFile is not set');
    expect(existsSync(restored.memberDirectory('n1'))).toBe(false);
    expectSuccess(await restored.up(...from, '--backups-key-file', path('new.key')));
    expect((await restored.command(...COUNT)).stdout).toBe('3\n');
  });

  it('leave no plain object, and no key outside its file', async () => {
    const key = /AGE-SECRET-KEY-\w+/.exec(readFileSync(path('old.key'), 'utf8'))![0];
    await succeed('down');
    const refusal = await cluster.up('--backups-key-file', key);
    expect(refusal.stdout + refusal.stderr).toContain('not the key');
    expect(refusal.stdout + refusal.stderr).not.toContain(key);
    expect(listPlainFiles(path('archive'))).toEqual([]);
    expect(listFiles(cluster.data).filter(file => readFileSync(file).includes('AGE-SECRET-KEY'))).toEqual([]);
  });
});
