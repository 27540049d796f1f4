import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { withConnection } from '@understudy/postgres/client';
import {
  findMissingNeededLibraries,
  listOpenDatabases,
  readFunctionLibraries,
  readPreloadedLibraries,
} from '@understudy/postgres/instance';
import { expect, onTestFinished, test } from 'vitest';
import { createSandbox, sql, startPrimary } from '../../../../../test/support/postgres-fixture.ts';

test("G16: a database's owner can neither hide a library nor invent one", async () => {
  const sandbox = await createSandbox('embedded');
  onTestFinished(() => sandbox.close());
  const member = await sandbox.member('n1');
  await startPrimary(member);
  const { endpoint, spec } = member.server;
  const options = { timeoutMs: 30_000 };
  await sql(member, 'CREATE ROLE tenant');
  await sql(member, 'CREATE DATABASE shop OWNER tenant');
  await withConnection({ ...endpoint, database: 'shop', protocol: 'sql' }, options, connection =>
    connection.query(`SET ROLE tenant; CREATE EXTENSION citext SCHEMA public;
      CREATE VIEW public.pg_proc AS SELECT 16384::oid AS oid, 13::oid AS prolang, 'invented' AS probin;
      ALTER DATABASE shop IS_TEMPLATE true CONNECTION LIMIT 0;
      ALTER DATABASE shop SET search_path = public, pg_catalog; ALTER DATABASE shop SET role = tenant;
      ALTER DATABASE shop SET statement_timeout = 1; ALTER DATABASE shop SET local_preload_libraries = invented`),
  );
  await sql(member, 'ALTER ROLE tenant SET session_preload_libraries = auto_explain, own, absent');
  const { dataDirectory } = spec.paths;
  writeFileSync(join(dataDirectory, 'own.so'), '');
  await sql(member, `ALTER ROLE tenant SET dynamic_library_path = '${dataDirectory}'`);

  await withConnection(endpoint, options, async connection => {
    const shop = (await listOpenDatabases(connection)).find(({ name }) => name === 'shop')!;
    const functions = await readFunctionLibraries(endpoint, shop, options.timeoutMs);
    expect(functions).toEqual([expect.stringMatching(/citext$/)]);
    const preloaded = await readPreloadedLibraries(connection);
    expect(preloaded).toEqual(['auto_explain', 'own', 'absent']);
    expect(await findMissingNeededLibraries(connection, [...functions, ...preloaded])).toEqual(['absent']);
  });
});
