import { existsSync } from 'node:fs';
import pg from 'pg';
import { afterAll, afterEach, beforeAll, describe, expect, test } from 'vitest';
import { CREDENTIALS, eventually, sql, type TestMember } from '../../../../test/support/postgres-fixture.ts';
import {
  connectClient,
  type ProxyFixture,
  startExtraProxy,
  startProxyFixture,
} from '../../../../test/support/proxy-fixture.ts';
import { withUnixSockets } from '../../../server/src/proxy/topology/local-sockets.ts';
import { connectDirectly } from './support/statement-results.ts';

let fixture: ProxyFixture;
let n2: TestMember;
let reader: pg.Client;

const count = async (): Promise<number> => (await reader.query('SELECT count(*)::int AS n FROM t')).rows[0].n;

async function countSkippedProbes(): Promise<number> {
  const { rows } = await reader.query<{ name: string; value: string }>('SHOW understudy.stats');
  return Number(rows.find(({ name }) => name === 'floors.proven')?.value);
}

/** Reads repeatedly until a read needs no probe of the primary. */
async function waitUntilProbeSkipped(): Promise<void> {
  await eventually(async () => {
    for (let i = 0; i < 50; i++) await count();
    const before = await countSkippedProbes();
    await count();
    return (await countSkippedProbes()) > before;
  }, 'a read needs no probe of the primary');
}

/** Sets the replica's apply delay. With a delay, a read that wrongly skips the probe returns stale data. */
async function delayReplay(by: string): Promise<void> {
  await sql(n2, `ALTER SYSTEM SET recovery_min_apply_delay = '${by}'`);
  await sql(n2, 'SELECT pg_reload_conf()');
  await eventually(
    async () => (await sql(n2, 'SHOW recovery_min_apply_delay'))[0]?.['recovery_min_apply_delay'] === by,
    'the delay',
  );
}

/**
 * Waits until reads skip the probe, then delays replay. Returns the row count, which the replica will keep returning.
 */
async function freezeReplicaCount(): Promise<number> {
  await waitUntilProbeSkipped();
  const last = await count();
  await delayReplay('1h');
  return last;
}

const pidOf = async (pgClient: pg.Client): Promise<number> =>
  (await pgClient.query('SELECT pg_backend_pid() AS pid')).rows[0].pid;

async function disconnectAndWait(pgClient: pg.Client): Promise<void> {
  const pid = await pidOf(pgClient);
  await pgClient.end();
  await eventually(async () => !existsSync(`/proc/${pid}`), 'the backend has exited');
}

describe.runIf(existsSync('/proc/thread-self/children'))(
  'strong reads, when the router is the only client of a primary on the same machine',
  () => {
    beforeAll(async () => {
      fixture = await startProxyFixture(1, { freshWaitMs: 50 });
      n2 = fixture.replicas[0] as TestMember;
      fixture.topology.set({
        ...withUnixSockets(fixture.topology.current(), `${fixture.primary.spec.paths.memberDirectory}/..`),
        term: 2,
      });
      await sql(fixture.primary, 'CREATE TABLE t (i int)');
      reader = await connectClient(fixture);
    });

    afterAll(() => fixture?.close());
    afterEach(() => delayReplay('0'));

    test('see the write of a direct client that has disconnected', async () => {
      const before = await freezeReplicaCount();
      const directClient = await connectDirectly(fixture);
      await directClient.query('SET synchronous_commit = off; INSERT INTO t VALUES (1)');
      await disconnectAndWait(directClient);
      expect(await count()).toBe(before + 1);
    });

    test('see the write of a direct client that is still connected', async () => {
      const before = await freezeReplicaCount();
      const directClient = await connectDirectly(fixture);
      await directClient.query('INSERT INTO t VALUES (2)');
      expect(await count()).toBe(before + 1);
      await disconnectAndWait(directClient);
    });

    test('see a direct write while other reads are in flight', async () => {
      const endless = (await connectClient(fixture))
        .query('/* understudy:replica */ SELECT pg_sleep(3600)')
        .catch(() => undefined);
      const sleeping = `FROM pg_stat_activity WHERE wait_event = 'PgSleep'`;
      await eventually(async () => (await sql(n2, `SELECT ${sleeping}`)).length === 1, 'the read is running');
      const before = await freezeReplicaCount();
      const directClient = await connectDirectly(fixture);
      await directClient.query('INSERT INTO t VALUES (5)');
      await disconnectAndWait(directClient);
      expect(await count()).toBe(before + 1);
      await sql(n2, `SELECT pg_cancel_backend(pid) ${sleeping}`);
      await endless;
    });

    test('probe the primary while a direct client is connected, even an idle one', async () => {
      const directClient = await connectDirectly(fixture);
      const before = await countSkippedProbes();
      for (let i = 0; i < 500; i++) await count();
      expect(await countSkippedProbes()).toBe(before);
      await disconnectAndWait(directClient);
      await waitUntilProbeSkipped();
    });

    test('see a write through the router, also from a transaction that was open the whole time', async () => {
      const writer = await connectClient(fixture);
      await writer.query('BEGIN; INSERT INTO t VALUES (3)');
      const before = await freezeReplicaCount();
      await writer.query('COMMIT');
      expect(await count()).toBe(before + 1);
    });

    test('probe the primary while a routed statement is running there', async () => {
      const [holder, waiter] = [await connectClient(fixture), await connectClient(fixture)];
      await holder.query('SELECT pg_advisory_lock(1)');
      await waiter.query('BEGIN; SELECT pg_advisory_xact_lock(2)');
      await waitUntilProbeSkipped();
      const waiting = waiter.query('SELECT pg_advisory_xact_lock(1)');
      await eventually(
        async () => (await holder.query('SELECT FROM pg_locks WHERE NOT granted')).rowCount === 1,
        'it waits',
      );
      const before = await countSkippedProbes();
      for (let i = 0; i < 500; i++) await count();
      expect(await countSkippedProbes()).toBe(before);
      await holder.query('SELECT pg_advisory_unlock(1)');
      await waiting;
      await waiter.query('COMMIT');
    });

    test('probe the primary while it runs a statement for a client that has disconnected', async () => {
      const [holder, leaver] = [await connectClient(fixture), await connectClient(fixture)];
      await holder.query('SELECT pg_advisory_lock(3)');
      await leaver.query('BEGIN; SELECT pg_advisory_xact_lock(4)');
      const pid = await pidOf(leaver);
      await waitUntilProbeSkipped();
      const waiting = leaver.query('SELECT pg_advisory_xact_lock(3); COMMIT').catch(() => undefined);
      await eventually(
        async () => (await holder.query('SELECT FROM pg_locks WHERE NOT granted')).rowCount === 1,
        'it waits',
      );
      await Promise.all([leaver.end(), waiting]);
      const before = await countSkippedProbes();
      for (let i = 0; i < 500; i++) await count();
      expect([existsSync(`/proc/${pid}`), await countSkippedProbes()]).toEqual([true, before]);
      await holder.query('SELECT pg_advisory_unlock(3)');
    });

    test('probe the primary while a login is in progress that may turn out not to be a replica', async () => {
      await waitUntilProbeSkipped();
      let sendPassword: ((password: string) => void) | undefined;
      const password = (): Promise<string> => new Promise(resolve => (sendPassword = resolve));
      const at = {
        host: '127.0.0.1',
        port: fixture.primary.spec.settings.port,
        user: 'postgres',
        database: 'postgres',
      };
      const slow = new pg.Client({ ...at, password, replication: 'database' } as pg.ClientConfig);
      const connected = slow.connect();
      await eventually(async () => sendPassword !== undefined, 'the server has requested the password');
      const before = await countSkippedProbes();
      for (let i = 0; i < 500; i++) await count();
      const after = await countSkippedProbes();
      sendPassword?.(CREDENTIALS.superuser);
      await connected;
      await disconnectAndWait(slow);
      expect(after).toBe(before);
    });

    test('see a write through another router', async () => {
      const writer = await connectClient(await startExtraProxy(fixture, {}));
      await writer.query('INSERT INTO t SELECT 4 WHERE false');
      for (let i = 0; i < 300; i++) await count();
      await delayReplay('1h');
      const before = await count();
      await writer.query('INSERT INTO t VALUES (4)');
      expect(await count()).toBe(before + 1);
    });
  },
);
