// Replication slots and subscriptions when the primary changes. PostgreSQL 15 has no slot synchronization, so it
// depends entirely on the handover at a switchover.

import { rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import pg from 'pg';
import { afterAll, beforeAll, describe, expect, it, onTestFinished } from 'vitest';
import { primaryOf, TestCluster } from '../../support/cluster.ts';
import { freeze, signalAll } from '../../support/freeze.ts';
import { CREDENTIALS, createSandbox, sql, startPrimary } from '../../support/postgres-fixture.ts';
import { expectSuccess } from '../../support/program.ts';
import { has } from '../../support/requirements.ts';
import { isSettled } from '../../support/settled.ts';
import { until } from '../../support/wait.ts';

const VERSIONS = [
  { name: 'the default version', options: [], synchronizesSlots: true, isAvailable: true },
  {
    name: 'PostgreSQL 15',
    options: ['--provider', 'system', '--postgres', '15'],
    synchronizesSlots: false,
    isAvailable: has('postgresql-15'),
  },
];

for (const { name, options, synchronizesSlots, isAvailable } of VERSIONS)
  describe.runIf(isAvailable)(name, () => {
    let cluster: TestCluster;
    let pool: pg.Pool;

    beforeAll(async () => {
      cluster = await TestCluster.prepare();
      expectSuccess(await cluster.up(...options));
      pool = cluster.pool(4);
      await pool.query('create table notes (n int) with (autovacuum_enabled = off)');
    });

    afterAll(async () => {
      await pool.end();
      await cluster.destroy();
    });

    const column = async (text: string): Promise<unknown[]> =>
      (await pool.query({ text, rowMode: 'array' })).rows.map(([value]) => value);
    const createSlot = (slot: string) =>
      pool.query(`select pg_create_logical_replication_slot('${slot}', 'test_decoding')`);
    const dropSlot = (slot: string) =>
      until('an inactive slot', () =>
        pool.query(`select pg_drop_replication_slot('${slot}')`).then(
          () => true,
          () => null,
        ),
      );
    /** Consumes a slot's changes. The agent locks a new slot for a moment, when it turns on the failover option. */
    const consume = async (slot: string): Promise<number[]> => {
      const lines = await until('an inactive slot', () =>
        column(`select data from pg_logical_slot_get_changes('${slot}', null, null)`).catch(
          (error: pg.DatabaseError) => (error.code === '55006' ? null : Promise.reject(error)),
        ),
      );
      return lines.flatMap(line => /INSERT: n\[integer\]:(\d+)/.exec(String(line))?.[1] ?? []).map(Number);
    };
    const switchOver = async (): Promise<void> => {
      await cluster.waitForStatus('a settled cluster', isSettled);
      await cluster.switchover();
    };
    const killPrimary = async (): Promise<void> => {
      const before = await cluster.waitForStatus('a settled cluster', isSettled);
      expect(await cluster.killPrimary()).not.toBe(before.primary);
    };
    const connectTo = async (port: number, config: pg.ClientConfig & { replication?: string } = {}) => {
      const { username: user, password } = new URL(cluster.url);
      const client = new pg.Client({ host: '127.0.0.1', port, user, password, database: 'postgres', ...config });
      client.on('error', () => undefined);
      await client.connect();
      return client;
    };
    const queryMember = async (port: number, text: string): Promise<unknown[]> => {
      const client = await connectTo(port);
      return await client
        .query({ text, rowMode: 'array' })
        .then(({ rows }) => rows.flat())
        .finally(() => client.end());
    };
    /** Waits until no slot on the primary holds back a transaction that has ended by now. */
    const waitUntilHorizonMoves = async (): Promise<void> => {
      const [xid] = await column('select txid_current()');
      const held = `select slot_name from pg_replication_slots
        where greatest(age(xmin), age(catalog_xmin)) >= age((${xid}::int8 % 4294967296)::text::xid)`;
      const { port } = primaryOf(await cluster.status());
      await until('the vacuum horizon to move', async () => (await queryMember(port, held)).length === 0);
    };
    const waitForFeedback = async (): Promise<void> => {
      const { port } = primaryOf(await cluster.waitForStatus('a settled cluster', isSettled));
      const holding = 'select slot_name from pg_replication_slots where xmin is not null';
      await until('feedback from both replicas', async () => (await queryMember(port, holding)).length === 2);
    };

    it('a switchover keeps an ordinary logical slot at its position, and the old primary holds nothing back', async () => {
      await waitForFeedback();
      await createSlot('feed');
      await pool.query('insert into notes values (1)');
      expect(await consume('feed')).toEqual([1]);
      await pool.query('insert into notes values (2)');
      await switchOver();
      await pool.query('insert into notes values (3)');
      expect(await consume('feed')).toEqual([2, 3]);
      await dropSlot('feed');
      await waitForFeedback();
      await waitUntilHorizonMoves();
    });

    it('a switchover keeps a transaction that began while an older one was running', async () => {
      await createSlot('overlap');
      const [older, newer] = [await pool.connect(), await pool.connect()];
      // Each checkpoint logs the running transactions, and the slot restarts from the last such record before `newer`.
      await older.query('begin; insert into notes values (10)');
      await pool.query('checkpoint');
      expect(await consume('overlap')).toEqual([]);
      await newer.query('begin; insert into notes values (11)');
      await older.query('commit');
      await pool.query('checkpoint');
      expect(await consume('overlap')).toEqual([10]);
      await newer.query('commit');
      for (const client of [older, newer]) client.release();
      await switchOver();
      expect(await consume('overlap')).toEqual([11]);
      await dropSlot('overlap');
    });

    it.each([[[]], [['kept']]])('a dropped slot does not come back with its former primary, beside %j', async kept => {
      for (const slot of ['dropped', ...kept]) await createSlot(slot);
      const { primary } = await cluster.waitForStatus('a settled cluster', isSettled);
      await cluster.switchover();
      await dropSlot('dropped');
      await cluster.waitForStatus('a settled cluster', isSettled);
      expectSuccess(await cluster.command('switchover', '--to', primary!));
      expect(await column("select slot_name from pg_replication_slots where slot_type = 'logical'")).toEqual(kept);
      for (const slot of kept) await dropSlot(slot);
    });

    it('a consumer that confirms nothing has the default timeout, and does not hold up a switchover', async () => {
      await createSlot('stalled');
      const consumer = await connectTo(cluster.port, { replication: 'database' });
      expect((await consumer.query('show wal_sender_timeout')).rows).toEqual([{ wal_sender_timeout: '1min' }]);
      const streaming = consumer.query('START_REPLICATION SLOT stalled LOGICAL 0/0').catch((error: Error) => error);
      await pool.query('insert into notes values (20)');
      if (synchronizesSlots)
        await cluster.waitForStatus('a copied slot', s => s.logicalSlots?.[0]?.survivesFailover === true);
      await switchOver();
      expect(await streaming).toBeInstanceOf(Error);
      expect(await consume('stalled')).toEqual([20]);
      await dropSlot('stalled');
    });

    it("subscriptions have PostgreSQL's timeouts, and wait for the synchronous standbys", async () => {
      const { port } = primaryOf(await cluster.waitForStatus('a settled cluster', isSettled));
      const timeouts = "select current_setting('wal_receiver_timeout'), current_setting('wal_retrieve_retry_interval')";
      expect(await queryMember(port, timeouts)).toEqual(['1min', '5s']);
      await pool.query(
        `create subscription "In" connection 'port=1' publication p with (connect = false, slot_name = none)`,
      );
      await until(
        'synchronous_commit on the subscription',
        async () => (await queryMember(port, 'select subsynccommit from pg_subscription'))[0] === 'on',
      );
      await pool.query('drop subscription "In"');
    });

    it('a subscription that is created while the cluster is paused raises an alarm until it is protected', async () => {
      await cluster.waitForStatus('a settled cluster', isSettled);
      expectSuccess(await cluster.command('cluster', 'pause'));
      await cluster.waitForStatus('a paused cluster', s => s.paused);
      await pool.query(
        `create subscription p connection 'port=1' publication p with (connect = false, slot_name = none)`,
      );
      await cluster.waitForStatus('the alarm', s => s.alarms.some(({ code }) => code === 'subscription-unprotected'));
      expect(await column('select subsynccommit from pg_subscription')).toEqual(['off']);
      expectSuccess(await cluster.command('cluster', 'resume'));
      await cluster.waitUntilHealthy();
      await pool.query('drop subscription p');
    });

    it('status does not promise a handover of slot files that are too large', async () => {
      const { primary } = await cluster.waitForStatus('a settled cluster', isSettled);
      await createSlot('large');
      // The name says that the mapping is for no relation, and that no checkpoint may remove it yet.
      const mapping = join(cluster.data, 'members', primary!, 'data/pg_logical/mappings/map-0-0-FF_0-0-0');
      writeFileSync(mapping, Buffer.alloc(36 * 10_000));
      const { alarms, logicalSlots } = await cluster.waitForStatus('an alarm', s => s.alarms.length > 0);
      expect(alarms).toMatchObject([{ code: 'slot-handover-impossible', message: expect.stringContaining('larger') }]);
      if (!synchronizesSlots) expect(logicalSlots).toMatchObject([{ name: 'large', survivesSwitchover: false }]);
      rmSync(mapping);
      await cluster.waitUntilHealthy();
      await dropSlot('large');
    });

    it('a subscription loses no change that only the killed primary had', async () => {
      const sandbox = await createSandbox('embedded');
      onTestFinished(() => sandbox.close());
      const publisher = await sandbox.member('publisher');
      await startPrimary(publisher);
      await sql(publisher, 'create table prices (n int); create publication p for table prices');
      const conninfo = `host=127.0.0.1 port=${publisher.spec.settings.port} user=postgres password=${CREDENTIALS.superuser}`;
      await pool.query('create table prices (n int)');
      await pool.query(`create subscription s connection $$${conninfo}$$ publication p with (copy_data = false)`);
      const before = await cluster.waitForStatus('a settled cluster', isSettled);
      const { port, postmasterPid } = primaryOf(before);
      const waitFor = (description: string, text: string) =>
        until(description, async () => (await queryMember(port, text)).length > 0);
      await waitFor('a protected subscription', "select 1 from pg_subscription where subsynccommit = 'on'");
      const senders = (await queryMember(
        port,
        'select pid from pg_stat_replication where sync_priority > 0',
      )) as number[];
      signalAll(senders, 'SIGSTOP');
      await sql(publisher, 'insert into prices values (1)');
      await waitFor('a waiting apply worker', "select 1 from pg_stat_activity where wait_event = 'SyncRep'");
      signalAll([postmasterPid!, ...senders], 'SIGKILL');
      await cluster.waitForStatus('another primary', s => s.primary !== before.primary && s.verdict !== 'no-primary');
      await sql(publisher, 'insert into prices values (2)');
      await until('the second row', async () => (await column('select n from prices')).includes(2));
      expect(await column('select n from prices order by n')).toEqual([1, 2]);
      await pool.query('drop subscription s');
    });

    it.runIf(synchronizesSlots)('a failover keeps an ordinary logical slot whose consumer is away', async () => {
      await cluster.waitForStatus('a settled cluster', isSettled);
      await createSlot('away');
      await pool.query('insert into notes values (30)');
      await pool.query('insert into notes values (31)');
      await cluster.waitForStatus('a copied slot', s =>
        (s.logicalSlots ?? []).some(slot => slot.name === 'away' && slot.survivesFailover),
      );
      // The former primary must have a usable copy too, although the consumer has read nothing since.
      await switchOver();
      await cluster.waitForStatus(
        'a copy on the former primary',
        s => isSettled(s) && s.logicalSlots?.[0]?.survivesFailover === true,
      );
      await killPrimary();
      await pool.query('insert into notes values (32)');
      expect(await consume('away')).toEqual([30, 31, 32]);
      await dropSlot('away');
      await waitForFeedback();
      await waitUntilHorizonMoves();
    });

    it.runIf(!synchronizesSlots)(
      'status names a slot that a failover would lose, and an event reports the loss',
      async () => {
        await cluster.waitForStatus('a settled cluster', isSettled);
        await createSlot('doomed');
        await cluster.waitForStatus(
          'the slot',
          s => s.logicalSlots?.[0]?.name === 'doomed' && s.logicalSlots[0].survivesSwitchover,
        );
        const { stdout } = await cluster.command('status');
        expect(stdout.replace(/\s+/g, ' ')).toMatch(/would lose the logical slot doomed.*A switchover keeps it/);
        await killPrimary();
        await waitForFeedback();
        await waitUntilHorizonMoves();
        expect((await cluster.command('events')).stdout).toContain('slot doomed was lost');
      },
    );

    it('a replica that is away does not hold back VACUUM', async () => {
      await waitForFeedback();
      const replica = (await cluster.status()).members.find(member => member.role === 'replica')!;
      onTestFinished(await freeze(cluster, replica));
      await waitUntilHorizonMoves();
    });
  });

it('with async durability, a consumer receives a change only when the replica has it', async () => {
  const cluster = await TestCluster.start({ durability: 'async', replicas: 1 });
  const client = cluster.client();
  onTestFinished(async () => {
    await client.end();
    await cluster.destroy();
  });
  await client.connect();
  await client.query('create table notes (n int)');
  await client.query("select pg_create_logical_replication_slot('feed', 'test_decoding')");
  const status = await cluster.waitForStatus('a copied slot', s => s.logicalSlots?.[0]?.survivesFailover === true);
  const direct = new pg.Client((await cluster.command('url', '--role', 'primary')).stdout.trim());
  await direct.connect();
  const thaw = await freeze(cluster, status.members.find(member => member.role === 'replica')!);
  try {
    await direct.query('insert into notes values (1)');
    const changes = client.query("select data from pg_logical_slot_get_changes('feed', null, null)");
    const waiting = "select from pg_stat_activity where wait_event = 'WaitForStandbyConfirmation'";
    await until('a waiting consumer', async () => (await direct.query(waiting)).rowCount);
    thaw();
    expect((await changes).rows).toContainEqual({ data: expect.stringContaining('INSERT: n[integer]:1') });
  } finally {
    thaw();
    await direct.end();
  }
});
