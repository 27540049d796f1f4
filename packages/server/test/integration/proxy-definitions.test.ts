import { frontend } from '@understudy/wire';
import type pg from 'pg';
import { afterAll, beforeAll, describe, expect, test } from 'vitest';
import { WireClient } from '../support/wire-client.ts';
import { SCENARIOS, shapeOf, type Step } from './definitions.ts';
import { CREDENTIALS, eventually, sql } from './postgres-fixture.ts';
import { client, openProxyBench, type ProxyBench } from './proxy-fixture.ts';

describe('statements whose schema changes while they are in use', () => {
  let on: ProxyBench;
  let another: pg.Client;

  beforeAll(async () => {
    on = await openProxyBench(1);
    another = await client(on);
  });

  afterAll(() => on?.close());

  /** Waits until the replica has replayed all WAL of the primary. */
  async function replayed(): Promise<void> {
    const [end] = await sql(on.primary, 'SELECT pg_current_wal_flush_lsn() AS lsn');
    await eventually(
      async () =>
        (await sql(on.replicas[0] as never, `SELECT pg_last_wal_replay_lsn() >= '${String(end?.['lsn'])}' AS there`))[0]?.['there'] ===
        true,
      'the replica has replayed',
    );
  }

  async function answers(port: number, steps: readonly Step[], redefine: (text: string) => Promise<unknown>): Promise<string[]> {
    const own = await WireClient.login(port, 'postgres', CREDENTIALS.superuser);
    const seen: string[] = [];
    for (const step of steps) {
      if (step.kind === 'change') {
        await redefine(step.sql);
        continue;
      }
      const messages = step.kind === 'send' ? step.messages : [frontend.query(step.sql)];
      own.send(...messages);
      seen.push((await own.untilReady()).map(shapeOf).join(' | '));
    }
    await own.end();
    return seen;
  }

  describe.each(['through the router', 'past it'])('changed %s', where => {
    test.each(Object.entries(SCENARIOS))('%s', async (_name, { setup, steps }) => {
      await another.query(setup);
      const direct = await answers(on.primary.spec.settings.port, steps, text => sql(on.primary, text));
      await another.query(setup);
      const proxied = await answers(on.port, steps, async text => {
        if (where === 'through the router') return another.query(text);
        await sql(on.primary, text);
        return replayed();
      });
      expect(proxied).toEqual(direct);
    });
  });
});
