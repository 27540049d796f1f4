// The differential tests and the consistency test, with a random delay between the routers and their servers.

import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import pg from 'pg';
import { afterAll, beforeAll, describe, expect, it, onTestFinished } from 'vitest';
import { runConsistency } from '../consistency/run.ts';
import { TestCluster } from '../support/cluster.ts';
import { selectFeatures } from '../twin/generate/features.ts';
import { generateScenario } from '../twin/generate/index.ts';
import { formatFailure, ProtocolFuzzer } from '../twin/protocol/fuzzer.ts';
import { TwinServers } from '../twin/servers.ts';
import { Twin } from '../twin/twin.ts';
import { delayRouters } from './delay.ts';

const DELAY_MS = '1-5';

it('the delay reaches the proxy', async () => {
  onTestFinished(delayRouters('50-50'));
  const cluster = await TestCluster.start({ replicas: 0 });
  onTestFinished(() => cluster.destroy());
  const client = new pg.Client(cluster.url);
  await client.connect();
  onTestFinished(() => client.end());
  await client.query('BEGIN; SELECT');
  // A busy machine can only make the interval longer.
  const { rows } = await client.query("SELECT statement_timestamp() - now() > '90 ms' AS late");
  expect(rows).toEqual([{ late: true }]);
});

describe('G10: with jitter, a cluster and a plain server', () => {
  let servers: TwinServers;
  let directory = '';
  beforeAll(() => delayRouters(DELAY_MS));
  beforeAll(async () => {
    directory = mkdtempSync(join(tmpdir(), 'jitter-'));
    servers = await TwinServers.start(directory);
  });
  afterAll(async () => {
    await servers.stop();
    rmSync(directory, { recursive: true, force: true });
  });

  it('respond identically to random sessions', { timeout: 600_000 }, async () => {
    const twin = new Twin(servers, 'router');
    const scenarios = Array.from({ length: 40 }, (_, i) => generateScenario(i + 1, selectFeatures(undefined)));
    expect((await twin.runAll(scenarios)).filter(difference => difference !== null)).toEqual([]);
    expect(twin.usesReplicas).toBe(true);
  });

  it('respond identically to sequences of protocol messages', async () => {
    await servers.recreateDatabase();
    const fuzzer = await ProtocolFuzzer.start(servers.plain, servers.router);
    onTestFinished(() => fuzzer.stop());
    expect((await fuzzer.runSeeds(1, 1_000, 1)).map(formatFailure)).toEqual([]);
  });
});

it('G4: with jitter, each consistency level holds', async () => {
  onTestFinished(delayRouters(DELAY_MS));
  const report = await runConsistency({ seed: 1, durationMs: 9_000, replicas: 2 });
  expect(report.clean, JSON.stringify(report)).toBe(true);
}, 400_000);
