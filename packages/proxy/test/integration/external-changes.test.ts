import type pg from 'pg';
import { expect, it, onTestFinished } from 'vitest';
import { waitForReplicaCatchUp } from '../../../../test/support/manual-failover.ts';
import { eventually, sql } from '../../../../test/support/postgres-fixture.ts';
import { addressOf, ExternalServers } from './external-fixture.ts';

async function open(replicaCount = 1): Promise<ExternalServers> {
  const servers = await ExternalServers.open(replicaCount);
  onTestFinished(() => servers.closeProxies().then(() => servers.sandbox.close()));
  await sql(
    servers.primary,
    "create role app login password 'pw'; create table t as select 1 as i; grant all on t to app",
  );
  await waitForReplicaCatchUp(servers);
  return servers;
}

/** The proxy's options for a role without any privilege. */
const AS_APP = {
  router: { user: 'app', password: 'pw', database: 'postgres' },
  secrets: { kind: 'users', passwords: { app: 'pw' } },
} as const;

const readsOnReplica = async (client: pg.Client): Promise<boolean> =>
  (await client.query('select pg_is_in_recovery() as r from t')).rows[0].r;
const waitForAlarm = (servers: ExternalServers, pattern: RegExp) =>
  eventually(async () => pattern.test(servers.alarms()), `the alarms match ${pattern}`);

it.each(['behind', 'ahead'])('G10: a replica of a copy of the primary serves no reads if it is %s', async where => {
  // Both clusters start from the same data directory.
  const [servers, copy] = [await open(), await open()];
  expect(await copy.primary.server.systemId()).toBe(await servers.primary.server.systemId());
  await sql((where === 'ahead' ? copy : servers).primary, 'create table filler as select generate_series(1, 10000)');
  await waitForReplicaCatchUp(copy);
  const addresses = [servers.primary, copy.replica].map(addressOf);
  const port = await servers.proxy({ ...AS_APP, consistency: 'eventual' }, { kind: 'addresses', addresses });
  const client = await servers.client(port, AS_APP.router);
  expect(await readsOnReplica(client)).toBe(false);
  await waitForAlarm(servers, /replica-unused/);
  await sql((where === 'ahead' ? servers : copy).primary, 'create table filler as select generate_series(1, 20000)');
  await waitForReplicaCatchUp(copy);
  expect(await readsOnReplica(client)).toBe(false);
});
