import { setTimeout as sleep } from 'node:timers/promises';
import pg from 'pg';
import { afterAll, afterEach, beforeAll, describe, expect, test } from 'vitest';
import { primaryOf } from '../support/cluster.ts';
import { has } from '../support/requirements.ts';
import { until } from '../support/wait.ts';
import { Machines } from './machines.ts';

// Without detection, each of these waits would take a quarter of an hour or more, so the test would time out.
describe.runIf(has('root', 'etcd', 'nft', 'ip'))('links that drop packets in silence', () => {
  let machines: Machines;
  let proxy: string;
  let primary: string;
  /** A client of the other proxy, which no fault affects. */
  let rival: pg.Client;
  const clients: pg.Client[] = [];
  const closed = new Set<pg.Client>();

  async function open(client: pg.Client): Promise<pg.Client> {
    clients.push(client.on('error', () => closed.add(client)));
    await client.connect();
    return client;
  }

  async function connect(sql: string, config: pg.ClientConfig = {}): Promise<pg.Client> {
    const client = await open(new pg.Client({ connectionString: machines.url(0), ...config }));
    await client.query(sql);
    return client;
  }

  /** Starts a statement on the primary that ends when `release` is called. `outcome` is `done` or the SQLSTATE. */
  async function startStatement(client: pg.Client, gate: number) {
    await rival.query('select pg_advisory_lock($1)', [gate]);
    const outcome = client.query(`select pg_advisory_xact_lock(${gate})`).then(
      () => 'done',
      (error: pg.DatabaseError) => error.code,
    );
    const waiting = `/* understudy:primary */ select from pg_locks where objid = ${gate} and not granted`;
    await until('the statement waits', async () => (await rival.query(waiting)).rowCount);
    return { outcome, release: () => rival.query('select pg_advisory_unlock($1)', [gate]) };
  }

  beforeAll(async () => {
    // A slow test machine must not cause a failover, which would close the connections too.
    machines = await Machines.start({ UNDERSTUDY_FAILOVER_HANG_TIMEOUT_MS: '20000' });
    proxy = machines.proxies[0]!;
    primary = machines.addressOf(primaryOf(await machines.whenHealthy()).id);
    rival = await connect('create table stock as select generate_series(1, 9) id, 0 n', {
      connectionString: machines.url(1),
    });
  }, 400_000);
  afterEach(() => {
    for (const address of [proxy, primary]) machines.network.heal(address);
  });
  afterAll(async () => {
    for (const client of clients) client.connection.stream.destroy();
    await machines?.stop();
  });

  test('G6, G18: a router that is cut off from the primary closes the holder of a lock before that is free', async () => {
    const holders = [await connect('select pg_advisory_lock(1)'), await connect('select pg_advisory_lock(2)')];
    const listener = await connect('listen jobs');
    const running = await startStatement(await connect('begin; update stock set n = 1 where id = 1'), 10);

    machines.network.cut(primary, [proxy]);
    for (const holder of holders.slice(1)) holder.query('select pg_advisory_lock(4)').catch(() => undefined);
    const wasClosed = holders.map(async (holder, i) => {
      await connect(`select pg_advisory_lock(${i + 1})`, { connectionString: machines.url(1) });
      return closed.has(holder);
    });
    expect(await Promise.all(wasClosed)).toEqual([true, true]);
    expect(closed.has(listener)).toBe(true);
    expect(await running.outcome).toMatch(/^57P0[13]$/);
  });

  test("G18: the locks of an application's lost machine are freed, also with output on its way", async () => {
    const { address, stream } = machines.network.addApplication(201);
    await connect('select pg_advisory_lock(21)', { stream });
    const running = await startStatement(await connect('select pg_advisory_lock(22)', { stream }), 20);
    machines.network.cut(proxy, [address], 'in');
    await running.release();
    await rival.query('select pg_advisory_lock(21), pg_advisory_lock(22)');
    // The line reaches the file through the proxy's supervisor, possibly after the locks are free.
    const line = new RegExp(`the client at ${address}:\\d+ has stopped answering`);
    await until('the log names the client', () => line.test(machines.logs()));
  });

  test('a client outlasts a firewall that forgets idle connections', async () => {
    const { address, stream } = machines.network.addApplication(202);
    machines.network.forgetIdleConnections(proxy, address, 8);
    const client = await connect('select pg_sleep(12)', { stream });
    expect((await client.query('select 1 as n')).rows).toEqual([{ n: 1 }]);
  });

  test('G6: neither an interruption of seven seconds nor a client that pauses reading closes anything', async () => {
    const reader = await connect('select pg_advisory_lock(31)');
    const [idle, busy] = [await connect('select pg_advisory_lock(32)'), await connect('select pg_advisory_lock(33)')];
    const running = await startStatement(await connect('begin'), 30);
    reader.connection.stream.pause();
    const large = reader.query("/* understudy:primary */ select repeat('x', 100000) from generate_series(1, 1000)");

    machines.network.cut(proxy, 'all');
    const write = busy.query('update stock set n = 1 where id = 2');
    await Promise.all([running.release(), sleep(7000)]);
    machines.network.heal(proxy);
    expect((await write).rowCount).toBe(1);
    expect(await running.outcome).toBe('done');
    // The reader pauses for longer than any of the timeouts.
    await idle.query('select pg_sleep(45)');
    reader.connection.stream.resume();
    expect((await large).rowCount).toBe(1000);
    expect([reader, idle, busy].filter(client => closed.has(client))).toEqual([]);
  });

  test("G18: the rows of a proxy's lost machine are unlocked, whether its statement ends or runs on", async () => {
    const ending = await startStatement(await connect('begin; update stock set n = 1 where id = 3'), 40);
    await startStatement(await connect('begin; update stock set n = 1 where id = 4'), 41);
    machines.lose(proxy);
    await ending.release();
    const other = await connect('select', { connectionString: machines.url(1) });
    expect((await other.query('select n from stock where id in (3, 4) for update')).rows).toEqual([{ n: 0 }, { n: 0 }]);
  });
});
