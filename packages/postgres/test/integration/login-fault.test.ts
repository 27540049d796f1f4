import { chmodSync, existsSync, readdirSync, readFileSync, renameSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { nullIfThrows } from '@understudy/os';
import { expect, onTestFinished, test } from 'vitest';
import { connect, createSandbox, startPrimary } from '../../../../test/support/postgres-fixture.ts';
import { until } from '../../../../test/support/wait.ts';
import { type Endpoint, openConnection, queryOnce } from '../../src/client/connection.ts';
import { findLoginFault } from '../../src/instance/login-fault.ts';

const LIMIT = { timeoutMs: 10_000 };

async function start() {
  const sandbox = await createSandbox('embedded');
  onTestFinished(() => sandbox.close());
  const n1 = await sandbox.member('n1');
  await startPrimary(n1);
  return n1;
}

const isRefused = (endpoint: Endpoint): Promise<boolean> =>
  queryOnce(endpoint, LIMIT, 'SELECT 1').then(
    () => false,
    () => true,
  );

test('limits, access rules and the changes of a DBA are no fault of the server', async () => {
  const n1 = await start();
  const { server, spec } = n1;
  const expectNoFault = async (): Promise<void> => {
    await until('a refused login', () => isRefused(server.endpoint));
    expect(await findLoginFault(server)).toBeNull();
  };
  const dba = await connect(n1);
  onTestFinished(() => dba.end());
  const senders = [];
  while (!(await isRefused(server.endpoint)))
    senders.push(await openConnection(server.endpoint, LIMIT).catch(() => null));
  await expectNoFault();
  for (const sender of senders) sender?.close();
  await until('a free slot', async () => !(await isRefused(server.endpoint)));

  for (const sql of [
    'ALTER DATABASE understudy_agent IS_TEMPLATE false',
    'DROP DATABASE understudy_agent WITH (FORCE)',
    "UPDATE pg_database SET datallowconn = false WHERE datname <> 'template0'",
  ])
    await dba.query(sql);
  await expectNoFault();
  await dba.query('ALTER ROLE understudy_agent NOLOGIN; ALTER ROLE postgres NOLOGIN');
  await expectNoFault();
  writeFileSync(spec.paths.hbaFile, 'local all all reject\nhost all all all reject\n');
  server.reload();
  await expectNoFault();
});

test('the error of a login trigger is no fault of the server, whatever its SQLSTATE', async () => {
  const { server } = await start();
  for (const database of ['template1', 'postgres', 'understudy_agent'])
    await queryOnce(
      { ...server.endpoint, database },
      LIMIT,
      `CREATE FUNCTION public.admit() RETURNS event_trigger LANGUAGE plpgsql
        AS $$ BEGIN PERFORM pg_read_file('allowed-users'); END $$;
      CREATE EVENT TRIGGER admit ON login EXECUTE FUNCTION public.admit()`,
    );
  expect(await isRefused(server.endpoint)).toBe(true);
  expect(await findLoginFault(server)).toBeNull();
});

test('lost files and lost shared memory are faults of the server', async () => {
  const { server, spec } = await start();
  const base = join(spec.paths.dataDirectory, 'base');
  const expectFault = async (why: RegExp): Promise<void> =>
    expect(await findLoginFault(server)).toEqual({ why: expect.stringMatching(why), role: 'primary' });
  renameSync(base, `${base}.away`);
  await expectFault(/does not exist/);
  renameSync(`${base}.away`, base);
  chmodSync(base, 0);
  await expectFault(/Permission denied/);
  chmodSync(base, 0o700);
  expect(await findLoginFault(server)).toBeNull();
  if (!existsSync('/proc/self/maps')) return;
  const children = readFileSync(`/proc/${server.pid}/task/${server.pid}/children`, 'utf8').trim().split(' ');
  const maps = children.map(pid => nullIfThrows(() => readFileSync(`/proc/${pid}/maps`, 'utf8'))).join('');
  for (const path of maps.match(/\/dev\/shm\/PostgreSQL\.\d+/g) ?? []) rmSync(path, { force: true });
  await expectFault(/shared memory segment/);
});

test('an emptied directory counts as absent, unless it has an unknown file', async () => {
  const { server, spec } = await start();
  const data = spec.paths.dataDirectory;
  await server.fence();
  for (const name of readdirSync(data)) rmSync(join(data, name), { recursive: true });
  for (const name of ['understudy.conf', 'postgresql.auto.conf', 'pg_ident.conf']) writeFileSync(join(data, name), '');
  expect(await server.observeStoppedServer()).toEqual({ kind: 'absent' });
  writeFileSync(join(data, 'dump.sql'), '');
  await expect(server.observeStoppedServer()).rejects.toMatchObject({ code: 'data-directory-foreign' });
});
