import { once } from 'node:events';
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
