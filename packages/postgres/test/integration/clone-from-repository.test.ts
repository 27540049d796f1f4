import { existsSync } from 'node:fs';
import { readdir, readFile } from 'node:fs/promises';
import { join } from 'node:path';
import { makePrivateDirectory } from '@understudy/os';
import { afterAll, beforeAll, expect, test } from 'vitest';
import {
  createSandbox,
  type Sandbox,
  sql,
  startPrimary,
  type TestMember,
} from '../../../../test/support/postgres-fixture.ts';
import { until } from '../../../../test/support/wait.ts';
import { cloneServer } from '../../src/datadir/clone.ts';
import { cloneFromRepository } from '../../src/datadir/clone-from-repository.ts';

let sandbox: Sandbox;
let primary: TestMember;
let backup: TestMember;
let wal: string;

const source = () => ({ host: '127.0.0.1', port: primary.spec.settings.port });
const fetchInto = ({ spec }: TestMember, fetchBackup: string, signal = new AbortController().signal): Promise<void> =>
  cloneFromRepository(spec, {
    repository: { fetchBackup, fetchWal: `cp ${wal}/%f %p` },
    source: source(),
    slotName: 'understudy_n2',
    signal,
  });

beforeAll(async () => {
  sandbox = await createSandbox('embedded');
  wal = join(sandbox.directory, 'wal');
  await makePrivateDirectory(sandbox.account, wal);
  const operatorSettings = { archive_mode: 'on', archive_command: `cp %p ${wal}/new && mv ${wal}/new ${wal}/%f` };
  [primary, backup] = [
    await sandbox.member('n1', 30, { operatorSettings, walKeepMb: 0 }),
    await sandbox.member('backup'),
  ];
  await startPrimary(primary);
  await cloneServer(backup.spec, { source: source(), systemId: await primary.server.systemId(), slotName: null });
});
afterAll(() => sandbox?.close());

test('a replica is built from a backup, WAL from the repository and streamed WAL, with the current settings', async () => {
  await sql(primary, 'CREATE TABLE orders AS SELECT 1 AS n');
  const [switched] = await sql(primary, 'SELECT pg_walfile_name(pg_switch_wal()) AS name');
  const file = join(primary.spec.paths.dataDirectory, 'pg_wal', String(switched!['name']));
  await until('the primary removes archived WAL', () => sql(primary, 'CHECKPOINT').then(() => !existsSync(file)));
  await sql(primary, "ALTER SYSTEM SET work_mem = '7MB'");
  await sql(primary, 'INSERT INTO orders VALUES (2)');
  const replica = await sandbox.member('n2');
  await fetchInto(replica, `cp -a ${backup.spec.paths.dataDirectory}/. "$PGDATA"`);
  await replica.server.start({
    role: 'replica',
    upstream: { ...source(), applicationName: 'n2_t1', slotName: 'understudy_n2' },
  });
  await replica.server.waitUntilReady(60_000);
  await sql(primary, 'INSERT INTO orders VALUES (3)');
  await until('all rows', async () => (await sql(replica, 'TABLE orders').catch(() => [])).length === 3);
  const settings = "SELECT current_setting('work_mem') AS memory, current_setting('restore_command') AS restore";
  expect(await sql(replica, settings)).toEqual([{ memory: '7MB', restore: '' }]);
});

test('cloning the primary does not wait for a failing archive_command', async () => {
  await sql(primary, "ALTER SYSTEM SET archive_command = 'false'");
  primary.server.reload();
  const { spec } = await sandbox.member('n4');
  expect(
    (await cloneServer(spec, { source: source(), systemId: await primary.server.systemId(), slotName: null })).files,
  ).toBeGreaterThan(0);
});

test('a fetch command that fails, fetches nothing or is aborted leaves no files and no processes', async () => {
  const member = await sandbox.member('n3');
  await expect(fetchInto(member, 'touch "$PGDATA/half"; echo no backup yet >&2; exit 75')).rejects.toThrow(
    'ended with 75: no backup yet',
  );
  await expect(fetchInto(member, 'true')).rejects.toThrow('backup_label is missing');
  const stop = new AbortController();
  const fetching = fetchInto(member, `tail -f /dev/null & echo $! >${wal}/pid; wait`, stop.signal);
  const pid = Number(await until('the command runs', () => readFile(join(wal, 'pid'), 'utf8').catch(() => '')));
  stop.abort();
  await expect(fetching).rejects.toMatchObject({ name: 'AbortError' });
  await until('its child ends', async () => (await readFile(`/proc/${pid}/cmdline`, 'utf8').catch(() => '')) === '');
  expect(await readdir(member.spec.paths.memberDirectory)).toEqual([]);
});
