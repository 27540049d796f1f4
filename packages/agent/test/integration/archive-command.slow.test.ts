import { writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import { expect, onTestFinished, test } from 'vitest';
import { createSandbox, sql, startPrimary } from '../../../../test/support/postgres-fixture.ts';
import { until } from '../../../../test/support/wait.ts';
import { ArchiveCommandCheck } from '../../src/maintenance/archive-command-check.ts';

test('G14: a slow archiver that takes a history file first, as after a promotion, is not reported', async () => {
  const sandbox = await createSandbox('embedded');
  onTestFinished(() => sandbox.close());
  const operatorSettings = { archive_mode: 'on', archive_command: 'test %f = 00000002.history' };
  const n1 = await sandbox.member('n1', 30, { operatorSettings });
  await startPrimary(n1);
  let nowMs = 0;
  const clock = (): number => nowMs;
  const check = new ArchiveCommandCheck(n1.server, clock, clock);
  await sql(n1, 'CREATE TABLE a (); SELECT pg_switch_wal()');
  await check.runIfDue();
  for (const name of ['00000002.history', 'archive_status/00000002.history.ready'])
    await writeFile(join(n1.spec.paths.dataDirectory, 'pg_wal', name), '');
  await sql(n1, 'CREATE TABLE b (); SELECT pg_switch_wal()');
  await until(
    'the history file',
    async () => (await sql(n1, 'SELECT FROM pg_stat_archiver WHERE archived_count > 0')).length > 0,
  );
  nowMs += 120_000;
  expect(await check.runIfDue()).toBeNull();
});

test.each([
  ['fails', 'test -e repaired', 'The last attempt failed'],
  ['is not found', 'test -e repaired || /no/such/program', 'counted no failure'],
  ['hangs', 'until test -e repaired; do /bin/sleep 0.1; done', 'counted no failure'],
])('G14: an archive_command that %s is reported until it works', async (_, archive_command, cause) => {
  const sandbox = await createSandbox('embedded');
  onTestFinished(() => sandbox.close());
  const n1 = await sandbox.member('n1', 30, { operatorSettings: { archive_mode: 'on', archive_command } });
  await startPrimary(n1);
  let nowMs = 0;
  const clock = (): number => nowMs;
  const check = new ArchiveCommandCheck(n1.server, clock, clock);
  const checkLater = () => {
    nowMs += 120_000;
    return check.runIfDue();
  };
  expect([await checkLater(), await checkLater()]).toEqual([null, null]);

  await sql(n1, 'CREATE TABLE a (); SELECT pg_switch_wal()');
  await until('the alarm', async () => (await checkLater())?.includes(cause));

  await writeFile(join(n1.spec.paths.dataDirectory, 'repaired'), '');
  await sql(n1, 'CREATE TABLE b (); SELECT pg_switch_wal()');
  await until(
    'an empty backlog',
    async () => (await sql(n1, "SELECT FROM pg_ls_archive_statusdir() WHERE name ~ 'ready'")).length === 0,
  );
  expect([await checkLater(), await checkLater()]).toEqual([null, null]);
});
