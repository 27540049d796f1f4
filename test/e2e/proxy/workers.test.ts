import { once } from 'node:events';
import { writeFileSync } from 'node:fs';
import { readFile } from 'node:fs/promises';
import { connect } from 'node:net';
import { join } from 'node:path';
import pg from 'pg';
import { afterAll, beforeAll, describe, expect, it } from 'vitest';
import { TestCluster } from '../../support/cluster.ts';
import { tryQuery } from '../../support/logins.ts';
import { until } from '../../support/wait.ts';
import { findSession } from './activity.ts';

/** The replica's apply delay. It is longer than any read in these tests waits. */
const REPLAY_DELAY_MS = 5_000;
const ROUNDS = 20;

describe('several workers act as one proxy', () => {
  let cluster: TestCluster;
  /** One client on each worker. */
  let a: pg.Client;
  let b: pg.Client;

  const configure = (proxy: Readonly<Record<string, number>>, others: object = {}): void =>
    writeFileSync(
      join(cluster.parent, 'understudy.yaml'),
      JSON.stringify({ proxy: { workers: 2, ...proxy }, ...others }),
    );

  interface Row {
    readonly application_name: string;
    readonly worker: string;
  }
  const workerOf = async (client: pg.Client, name: string): Promise<string> => {
    const { rows } = await client.query<Row>('SHOW understudy.clients');
    return rows.find(row => row.application_name === name)?.worker ?? '';
  };

  /**
   * Connects repeatedly until a connection lands on the given worker, because the kernel decides how connections are
   * distributed.
   */
  async function connectToWorker(worker: string): Promise<pg.Client> {
    for (let i = 0; ; i++) {
      const name = `of ${worker}, ${i}`;
      const client = new pg.Client({ connectionString: cluster.url, application_name: name });
      client.on('error', () => undefined);
      await client.connect();
      if ((await workerOf(client, name)) === worker) return client;
      await client.end();
    }
  }

  beforeAll(async () => {
    cluster = await TestCluster.prepare();
    configure({});
    const outcome = await cluster.up('--replicas', '1');
    if (outcome.code !== 0) throw new Error(outcome.stderr);
    [a, b] = await Promise.all([connectToWorker('1'), connectToWorker('2')]);
    await a.query('CREATE TABLE notes (i int)');
    await until(
      'the connections to the wrong worker are closed',
      async () => (await a.query('SHOW understudy.clients')).rows.length === 2,
    );
  });
  afterAll(async () => {
    await Promise.all([a?.end(), b?.end()]);
    await cluster.destroy();
  });

  it('each worker reports the clients, pools and counters of all workers', async () => {
    const before = (await cluster.status()).router;
    const seen = await Promise.all(
      [a, b].map(async c => (await c.query<Row>('SHOW understudy.clients')).rows.map(row => row.worker)),
    );
    for (const workers of seen) expect(workers.sort()).toEqual(['1', '2']);
    for (let i = 0; i < 10; i++) for (const c of [a, b]) await c.query('INSERT INTO notes VALUES (0)');
    await cluster.waitForStatus(
      'the writes of both',
      ({ router }) => router.writes >= before.writes + 20 && router.clients === 2,
    );
    for (const c of [a, b]) {
      const stats = (await c.query<{ name: string; value: string }>('SHOW understudy.stats')).rows;
      expect(Number(stats.find(row => row.name === 'writes')?.value)).toBeGreaterThanOrEqual(20);
    }
    const pools = (await b.query<{ member: string; role: string; database: string }>('SHOW understudy.pools')).rows;
    const primaries = pools.filter(row => row.role === 'primary' && row.database === 'postgres');
    expect(primaries).toHaveLength(1);
  });

  it('status and SHOW sum the reasons of all workers, and status warns without being degraded', async () => {
    const reads = 'SELECT count(*) FROM pg_locks WHERE pid = 4711;'.repeat(300);
    for (const c of [a, b]) await c.query(reads);
    const { rows } = await a.query<{ reason: string; total: string }>('SHOW understudy.reads');
    expect(rows.find(({ reason }) => reason === 'relation-of-server')?.total).toBe('600');
    const status = await cluster.waitForStatus(
      'the warning',
      s => s.reads?.warning !== undefined && s.verdict === 'healthy',
    );
    expect(status.reads?.warning).toContain('relation-of-server');
    expect(JSON.stringify(status.router)).not.toContain('pg_locks');
    const { stdout } = await cluster.command('status');
    expect(stdout).toMatch(/Replicas answered .*on the primary: .*from pg_locks.*understudy:replica/s);
    expect(stdout).not.toContain('= 4711');
  });

  it('a write acknowledged by one worker is visible to strong reads through another, however late it is replayed', async () => {
    try {
      // Make sure that the other worker's reads go to the replica while there are no writes.
      await until('a read on the replica', async () => {
        await b.query('SELECT count(*) FROM notes');
        const { rows } = await b.query('SHOW understudy.last_route');
        return String(rows[0]['understudy.last_route']).startsWith('n2') ? true : null;
      });
      await cluster.setLag(REPLAY_DELAY_MS);
      const { rows } = await a.query('SELECT coalesce(max(i), 0)::int AS last FROM notes');
      let last = rows[0].last as number;
      for (let round = 0; round < ROUNDS; round++) {
        const [writer, reader] = round % 2 === 0 ? [a, b] : [b, a];
        last += 1;
        await writer.query('INSERT INTO notes VALUES ($1)', [last]);
        expect((await reader.query('SELECT max(i)::int AS last FROM notes')).rows).toEqual([{ last }]);
      }
    } finally {
      await cluster.setLag(0);
    }
  });

  it('a cancel request reaches its statement, whichever worker receives it', async () => {
    // Each cancel request is a new connection, which may land on either worker.
    for (let round = 0; round < 8; round++) {
      const client = round % 2 === 0 ? a : b;
      const { processID, secretKey } = client as unknown as { processID: number; secretKey: number };
      const sleeping = client
        .query('/* understudy:primary */ SELECT pg_sleep(60)')
        .catch((error: { code: string }) => error.code);
      await until('the query is sleeping', async () => {
        const other = client === a ? b : a;
        const { rows } = await other.query(
          "/* understudy:primary */ SELECT 1 FROM pg_stat_activity WHERE wait_event = 'PgSleep'",
        );
        return rows.length > 0 ? true : null;
      });
      const request = Buffer.alloc(16);
      [16, 80877102, processID, secretKey].forEach((word, i) => request.writeInt32BE(word | 0, i * 4));
      const socket = connect(cluster.port, '127.0.0.1').resume();
      socket.write(request);
      await once(socket, 'close');
      expect(await sleeping).toBe('57014');
    }
  });

  it('G10: a cancel by process ID reaches the client of another worker', async () => {
    const sleeping = a.query('/* understudy:primary */ SELECT pg_sleep(60)').catch(({ code }) => code);
    await until('the query is sleeping', async () => {
      const { rowCount } = await b.query("SELECT FROM pg_stat_activity WHERE wait_event = 'PgSleep'");
      return rowCount || null;
    });
    await b.query('SELECT pg_cancel_backend($1)', [(a as unknown as { processID: number }).processID]);
    expect(await sleeping).toBe('57014');
  });

  it('G6: transactions continue on the next primary, although both workers have waiting writes', {
    tags: 'slow',
  }, async () => {
    await a.query('CREATE TABLE orders (id serial PRIMARY KEY, worker text)');
    const insert = 'INSERT INTO orders (worker) VALUES ($1) RETURNING id';
    const workers = ['1', '2', '2', '2', '2'];
    const holders = await Promise.all(workers.map(connectToWorker));
    try {
      for (let round = 0; round < 3; round++) {
        await cluster.waitForStatus('a healthy cluster', ({ verdict }) => verdict === 'healthy');
        for (const [i, holder] of holders.entries()) {
          // In the second round, the first worker has nothing to replay.
          if (round === 1 && i === 0) continue;
          await holder.query('BEGIN');
          await holder.query(insert, [workers[i]]);
          // A replay of this takes long enough for a write of the other worker to come first.
          if (i > 0)
            await holder.query(
              'UPDATE orders SET worker = worker WHERE id < (SELECT -count(*) FROM generate_series(1, 200000))',
            );
        }
        const { members } = await cluster.status();
        const primary = members.find(({ role }) => role === 'primary')!;
        process.kill(primary.postmasterPid!, 'SIGKILL');
        await cluster.waitForStatus(
          'the loss',
          s => s.members.every(m => m.postmasterPid !== primary.postmasterPid) || s.primary !== primary.id,
        );
        await Promise.all([a, b].map(writer => writer.query('INSERT INTO notes VALUES (0)')));
        for (const holder of holders) await holder.query('COMMIT');
      }
      expect((await a.query('SELECT count(*)::int FROM orders')).rows).toEqual([{ count: 14 }]);
    } finally {
      await Promise.all(holders.map(holder => holder.end()));
    }
  });

  it('activity names the clients of all workers and what they block, and cancels a statement', async () => {
    await a.query('BEGIN; LOCK notes');
    const insert = b.query("INSERT INTO notes VALUES (length('secret'))").catch((error: unknown) => error);
    const waiter = await findSession(cluster, b);
    expect(waiter).toMatchObject({ role: 'postgres', application: expect.stringContaining('of 2'), state: 'active' });
    expect(waiter.statement).toMatch(/^insert into notes(?!.*secret)/i);
    expect(await findSession(cluster, a)).toMatchObject({ state: 'idle in transaction', blocks: [waiter.id] });
    expect((await fetch(`${(await cluster.status()).endpoints.http}/activity`)).status).toBe(401);
    expect(await cluster.command('activity', 'cancel', waiter.id)).toMatchObject({ code: 0 });
    expect(await insert).toMatchObject({ code: '57014' });
    await a.query('ROLLBACK');
  });

  it("activity terminates a role's idle clients on all workers, and failed logins reach the log", async () => {
    await a.query("CREATE ROLE guest LOGIN PASSWORD 'pw'");
    const login = { host: '127.0.0.1', port: cluster.port, database: 'postgres', user: 'guest', password: 'pw' };
    const guests = Array.from({ length: 6 }, () => new pg.Client(login).on('error', () => undefined));
    await Promise.all(guests.map(guest => guest.connect()));
    const errors = Promise.all(guests.map(async guest => (await once(guest, 'error'))[0].code));
    expect(await cluster.command('activity', 'terminate')).toMatchObject({ code: 2 });
    expect((await cluster.command('activity', 'terminate', '--role', 'guest')).stdout).toContain(
      '6 clients were terminated',
    );
    expect(await errors).toEqual(guests.map(() => '57P01'));
    await Promise.all([a.query('SELECT'), b.query('SELECT')]);
    const misspelled = await cluster.command('activity', 'terminate', '--role', 'gest');
    expect(misspelled).toMatchObject({ code: 1, stderr: expect.stringContaining('no such role') });
    expect((await cluster.command('activity', 'terminate', '--role', 'pg_monitor')).stdout).toContain(
      'Nothing matched',
    );

    await tryQuery({ ...login, password: 'wrong' });
    await expect
      .poll(() => readFile(join(cluster.data, 'log', 'proxy.log'), 'utf8'), { timeout: 60_000 })
      .toContain('code=28P01 role="guest"');
  });

  it('reloads settings on a file change or SIGHUP without losing a client, and reports invalid ones without applying them', async () => {
    const events = async (): Promise<string[]> => {
      const response = await cluster.get('/events?limit=1000');
      return ((await response.json()) as { events: { kind: string; message: string }[] }).events
        .filter(({ kind }) => kind === 'settings-reloaded' || kind === 'router-warning')
        .map(({ message }) => message);
    };
    const waitForEvent = (text: string): Promise<true> =>
      until(text, async () => (await events()).some(message => message.includes(text)));
    // Use an ordinary role, because a superuser would still get a reserved connection slot.
    await b.query("CREATE ROLE app LOGIN PASSWORD 'app-secret'");
    const asApp = new URL(cluster.url);
    [asApp.username, asApp.password] = ['app', 'app-secret'];
    const tryThirdConnection = (): Promise<unknown> => {
      const third = new pg.Client({ connectionString: asApp.href });
      return third.connect().then(
        () => third.end().then(() => null),
        (error: unknown) => error,
      );
    };
    await a.query('BEGIN');

    configure({ maxClients: 2, workers: 3 });
    await waitForEvent(
      'applies the change of proxy.maxClients now. The change of proxy.workers waits for the next start',
    );
    // Retry, because the event is emitted while the settings are still on their way to the workers.
    expect(await until('a refusal', tryThirdConnection)).toMatchObject({ code: '53300' });

    configure({}, { tls: { cert: 'missing.crt', key: 'missing.key' } });
    await waitForEvent('The router keeps its previous settings');
    const { supervisorPid } = await cluster.status();
    configure({ maxClients: 2, idleInTransactionTimeoutMs: 500 });
    await waitForEvent('applies the change of proxy.idleInTransactionTimeoutMs');
    process.kill(supervisorPid, 'SIGHUP');
    await waitForEvent('reloaded its settings and certificates');

    // The new timeout also applies to a transaction that was already open. The other client is not affected.
    await until('the transaction was ended', async () => {
      const { rows } = await b.query<Row>('SHOW understudy.clients');
      return rows.every(row => row.worker === '2') ? true : null;
    });
    expect((await b.query('SELECT 1 AS one')).rows).toEqual([{ one: 1 }]);

    configure({}, { routing: { roleReplicas: { app: 'n9' } } });
    await waitForEvent('names n9, which is not a member');
  });
});

it('G19: a proxy starts no more workers than its connections allow, and says so', async ({ onTestFinished }) => {
  const cluster = await TestCluster.start({ replicas: 0, proxy: { workers: 4, maxServerConnections: 12 } });
  onTestFinished(() => cluster.destroy());
  expect((await cluster.command('config', 'get', 'proxy.workers')).stdout).toMatch(/^proxy\.workers +\S+ +2 /m);
  await until('a warning', async () =>
    (await cluster.command('status')).stdout.replaceAll(/\s+/g, ' ').includes('runs 2 of the 4 workers'),
  );
});
