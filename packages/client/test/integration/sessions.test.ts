import { afterAll, beforeAll, describe, expect, it } from 'vitest';
import { waitForReplicaCatchUp } from '../../../../test/support/manual-failover.ts';
import { sql } from '../../../../test/support/postgres-fixture.ts';
import { until } from '../../../../test/support/wait.ts';
import {
  currentSession,
  honoSessions,
  jobPayload,
  outsideSessions,
  runJob,
  type Session,
  withSession,
} from '../../src/index.ts';
import { type ClientBench, openClientBench, type RoutedPool } from './fixture.ts';

describe('sessions across requests and processes', () => {
  let cluster: ClientBench;
  /** Two pools with separate routers, which stand in for two processes. */
  let here: RoutedPool;
  let there: RoutedPool;

  beforeAll(async () => {
    cluster = await openClientBench(1);
    here = cluster.pool({ application_name: 'here', consistency: 'session', freshWaitMs: 20 });
    there = cluster.pool({ application_name: 'there', consistency: 'session', freshWaitMs: 0 });
    await here.query('create table posts(id int primary key)');
    await waitForReplicaCatchUp(cluster);
    // This pool never waits, so it reads on the primary until it has discovered the replica and the table.
    await until('a read on the replica', async () => (await reads(there.session(), 0)).r);
  });
  afterAll(() => cluster.close());

  /** A delayed replica still serves reads that do not need recent data, whereas a paused one serves none. */
  const delayReplay = async (by: string): Promise<void> => {
    for (const replica of cluster.replicas) {
      await sql(replica, `alter system set recovery_min_apply_delay = '${by}'`);
      await sql(replica, 'select pg_reload_conf()');
      const isApplied = async (): Promise<boolean> =>
        (await sql(replica, 'show recovery_min_apply_delay'))[0]?.['recovery_min_apply_delay'] === by;
      await until(`a delay of ${by}`, isApplied);
    }
  };
  const withDelayedReplay = async (work: () => Promise<void>): Promise<void> => {
    await delayReplay('1h');
    await work().finally(() => delayReplay('0'));
  };
  const reads = async (by: { query: RoutedPool['query'] }, id: number): Promise<{ n: number; r: boolean }> =>
    (
      await by.query<{ n: number; r: boolean }>(
        'select count(*)::int as n, pg_is_in_recovery() as r from posts where id = $1',
        [id],
      )
    ).rows[0]!;

  it('G4: a query that waits for a client of a full pool stays in its own session', async () => {
    await withDelayedReplay(async () => {
      const visit = async (_: unknown, i: number): Promise<void> => {
        const session = here.session();
        await session.query('insert into posts values ($1)', [1000 + i]);
        expect(session.token).not.toBeNull();
        expect((await there.session(session.token).query('select from posts where id = $1', [1000 + i])).rowCount).toBe(
          1,
        );
      };
      await Promise.all(Array.from({ length: 30 }, visit));
    });
    await here.query('delete from posts');
    await waitForReplicaCatchUp(cluster);
  });

  it('a callback runs in the session of its caller, or in none', async () => {
    const check = (): Promise<boolean> => {
      const session = currentSession();
      return new Promise(resolve => here.query('select from posts', () => resolve(currentSession() === session)));
    };
    const checks = Array.from({ length: 30 }, (_, i) => (i % 3 ? here.session().run(check) : check()));
    expect(await Promise.all(checks)).not.toContain(false);
  });

  it('a token makes a write visible to another process, which may miss it otherwise', async () => {
    await withDelayedReplay(async () => {
      const author = here.session();
      expect(author.token).toBe(null);
      await author.query('insert into posts values (1)');
      // The write is acknowledged only when the token covers it.
      const { token } = author;
      expect(token).toMatch(/^u1:\d+:1:/);
      expect(await reads(there.session(), 1)).toEqual({ n: 0, r: true });
      expect(await reads(there.session(token), 1)).toEqual({ n: 1, r: false });
    });
  });

  it('a transaction inside run() belongs to the session', async () => {
    await withDelayedReplay(async () => {
      const session = here.session();
      await session.run(async () => {
        const client = await here.connect();
        await client.query('begin');
        await client.query('insert into posts values (2)');
        await client.query('commit');
        client.release();
        expect(currentSession()).toBe(session);
        expect(outsideSessions(() => currentSession())).toBe(null);
      });
      expect(currentSession()).toBe(null);
      expect(await reads(there.session(session.token), 2)).toEqual({ n: 1, r: false });
    });
  });

  it('ignores an invalid token and reports why', async () => {
    for (const token of ['', 'nonsense', 'u1:1:1:0/1', `u1:${'9'.repeat(500)}`]) {
      const session = there.session(token);
      await session.query('select 1');
      if (token !== '') expect(session.rejected).toMatch(/token/);
      expect(session.token ?? '').not.toBe(token === '' ? 'x' : token);
    }
  });

  it('a job sees the writes of the session that created it, and the next job does not inherit them', async () => {
    await withDelayedReplay(async () => {
      const maker = here.session();
      await maker.query('insert into posts values (3)');
      const payload = JSON.parse(JSON.stringify(await jobPayload(maker, { id: 3 })));
      const seen: (Session | null)[] = [];
      const work = async ({ id }: { id: number }): Promise<{ n: number; r: boolean }> => {
        seen.push(currentSession());
        return reads(there, id);
      };
      expect(await runJob(there, payload, work)).toEqual({ n: 1, r: false });
      expect(await runJob(there, { data: { id: 3 }, understudyToken: null }, work)).toEqual({ n: 0, r: true });
      expect(seen[0]).not.toBe(seen[1]);
      expect(currentSession()).toBe(null);
    });
  });

  it('a request supplies a token and the response returns the updated one', async () => {
    const handler = async (request: Request): Promise<Response> => {
      const id = Number(new URL(request.url).searchParams.get('id'));
      if (request.method === 'POST') await here.query('insert into posts values ($1)', [id]);
      return Response.json(await reads(request.method === 'POST' ? here : there, id));
    };
    await withDelayedReplay(async () => {
      const written = await withSession(here, handler)(new Request('http://app/?id=4', { method: 'POST' }));
      const cookie = (written.headers.get('set-cookie') ?? '').split(';')[0] ?? '';
      expect(cookie).toMatch(/^understudy=u1%3A/);
      const readRequest = new Request('http://app/?id=4', { headers: { cookie: `other=1; ${cookie}` } });
      expect(await (await withSession(there, handler)(readRequest)).json()).toEqual({ n: 1, r: false });
      expect(await (await withSession(there, handler)(new Request('http://app/?id=4'))).json()).toEqual({
        n: 0,
        r: true,
      });

      const set: string[] = [];
      const header = (name: string): string | undefined =>
        name === 'x-understudy-token' ? (written.headers.get(name) ?? undefined) : undefined;
      const context = { req: { header }, header: (name: string, value: string) => void set.push(`${name}: ${value}`) };
      await honoSessions(there)(context, async () => {
        expect(await reads(there, 4)).toEqual({ n: 1, r: false });
      });
      expect(set.map(line => line.split(':')[0])).toEqual(['x-understudy-token', 'set-cookie']);
    });
  });
});
