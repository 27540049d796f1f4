import { once } from 'node:events';
import { TESTING_APPLICATION_NAME } from '@understudy/core/cluster';
import { expect, it, onTestFinished } from 'vitest';
import { sql } from '../../../../../test/support/postgres-fixture.ts';
import { connectClient, startProxyFixture } from '../../../../../test/support/proxy-fixture.ts';
import { until } from '../../../../../test/support/wait.ts';

it('G10: clients do not go on reading a database that was renamed on a direct connection', async () => {
  const fixture = await startProxyFixture(1);
  onTestFinished(() => fixture.close());
  const { primary } = fixture;
  for (const name of ['shop', 'other']) {
    await sql(primary, `create database ${name}`);
    await sql(primary, `create table t as select '${name}' as origin`, name);
  }
  const swap = 'alter database shop rename to x; alter database other rename to shop; alter database x rename to other';
  for (const [origin, change] of [
    ['shop', swap],
    ['other', 'alter database shop rename to gone'],
  ]) {
    const client = await connectClient(fixture, { database: 'shop' });
    await until('a read on the replica', async () => {
      const [row] = (await client.query('select origin, pg_is_in_recovery() as r from t')).rows;
      expect(row.origin).toBe(origin);
      return row.r;
    });
    await client.query('/* understudy:primary */ table t');
    const closed = once(client, 'error');
    let isDone = false;
    // The command keeps new connections out while it waits for the old ones.
    const renamed = sql(primary, change!).finally(() => (isDone = true));
    await until('the rename', async () => {
      await sql(
        primary,
        `select pg_terminate_backend(pid) from pg_stat_activity where datname = 'shop'
        and exists (select from pg_locks where objid = datid and mode = 'AccessExclusiveLock' and granted)`,
      );
      return isDone;
    });
    await renamed;
    const reads = change === swap ? [client.query('select origin from t').catch(error => [error])] : [];
    expect(await Promise.race([closed, ...reads])).toMatchObject([{ code: '3D000' }]);
  }
});

it('an idle client stays while its database is dropped by the testing API and created again with its OID', async () => {
  const fixture = await startProxyFixture(1);
  onTestFinished(() => fixture.close());
  const { primary } = fixture;
  const create = 'create database shop oid 99999';
  await sql(primary, create);
  const connect = () => connectClient(fixture, { database: 'shop' });
  const [idle, writer, reader] = [await connect(), await connect(), await connect()];
  await (await connectClient(fixture, { application_name: TESTING_APPLICATION_NAME })).query(
    'drop database shop with (force)',
  );
  // The router's own periodic login gets the same refusal, if it happens to come now.
  await expect(writer.query('create table t ()')).rejects.toMatchObject({ code: '3D000' });
  await expect(reader.query('select 1')).rejects.toMatchObject({ code: '3D000' });
  await sql(primary, create);
  await expect(idle.query('create table t ()')).resolves.toMatchObject({ command: 'CREATE' });
});
