import { frontend } from '@understudy/wire';
import type pg from 'pg';
import { afterAll, beforeAll, describe, expect, test } from 'vitest';
import { CREDENTIALS, sql } from '../../../../../test/support/postgres-fixture.ts';
import { connectClient, type ProxyFixture, startProxyFixture } from '../../../../../test/support/proxy-fixture.ts';
import { byTier } from '../../../../../test/support/tier.ts';
import { until } from '../../../../../test/support/wait.ts';
import { WireClient } from '../../../../../test/support/wire-client.ts';
import { formatWithColumns, SCHEMA_CHANGE_SCENARIOS, type ScenarioStep } from '../support/schema-change-scenarios.ts';

describe('statements whose schema changes while they are in use', () => {
  let fixture: ProxyFixture;
  let migrator: pg.Client;

  beforeAll(async () => {
    fixture = await startProxyFixture(1);
    migrator = await connectClient(fixture);
  });

  afterAll(() => fixture?.close());

  /** Waits until the replica has replayed all WAL of the primary. */
  async function waitForReplay(): Promise<void> {
    const [end] = await sql(fixture.primary, 'SELECT pg_current_wal_flush_lsn() AS lsn');
    await until(
      'the replica has replayed',
      async () =>
        (
          await sql(
            fixture.replicas[0] as never,
            `SELECT pg_last_wal_replay_lsn() >= '${String(end?.['lsn'])}' AS there`,
          )
        )[0]?.['there'] === true,
    );
  }

  async function runScenario(
    port: number,
    steps: readonly ScenarioStep[],
    redefine: (text: string) => Promise<unknown>,
  ): Promise<string[]> {
    const wireClient = await WireClient.login(port, 'postgres', CREDENTIALS.superuser);
    const seen: string[] = [];
    for (const step of steps) {
      if (step.kind === 'change') {
        await redefine(step.sql);
        continue;
      }
      const messages = step.kind === 'send' ? step.messages : [frontend.encodeQuery(step.sql)];
      wireClient.send(...messages);
      seen.push((await wireClient.untilReady()).map(formatWithColumns).join(' | '));
    }
    await wireClient.end();
    return seen;
  }

  const places = byTier({ quick: ['directly on the server'], full: ['through the router', 'directly on the server'] });
  describe.each(places)('changed %s', where => {
    test.each(Object.entries(SCHEMA_CHANGE_SCENARIOS))('%s', async (_name, { setup, steps }) => {
      await migrator.query(setup);
      const direct = await runScenario(fixture.primary.spec.settings.port, steps, text => sql(fixture.primary, text));
      await migrator.query(setup);
      const proxied = await runScenario(fixture.port, steps, async text => {
        if (where === 'through the router') return migrator.query(text);
        await sql(fixture.primary, text);
        return waitForReplay();
      });
      expect(proxied).toEqual(direct);
    });
  });
});
