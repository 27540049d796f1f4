// Runs real ORMs against a cluster during repeated failovers. They must see no error.

import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { join } from 'node:path';
import { CLIENTS_DIRECTORY, DRIVERS, installDrivers } from '../clients/drivers.ts';
import { TestCluster } from '../support/cluster.ts';
import { waitForExit } from '../support/program.ts';
import type { Fault } from './faults.ts';
import { injectPrimaryFaults, LAST_FAULT_MARGIN_MS, planPrimaryFaults } from './primary-faults.ts';

export interface OrmsOptions {
  readonly seed: number;
  /** The total for all drivers. */
  readonly durationMs: number;
  readonly replicas: number;
  readonly onLine: (line: string) => void;
  /** Only drivers whose names contain this text are run. */
  readonly driverFilter: string;
}

export interface OrmRound {
  readonly driver: string;
  readonly faults: readonly Fault[];
  /** The number of multi-statement transactions. The same number of single inserts was run. */
  readonly transactions: number;
  /** The driver's error output, or empty if the round passed. */
  readonly error: string;
}

export interface OrmsReport {
  readonly seed: number;
  readonly rounds: readonly OrmRound[];
  readonly clean: boolean;
}

/** Runs each ORM's transactions while the primary is killed, lost, hung and switched over. */
export async function runOrms({ seed, durationMs, replicas, onLine, driverFilter }: OrmsOptions): Promise<OrmsReport> {
  installDrivers();
  const cluster = await TestCluster.start({ replicas });
  try {
    const faults = planPrimaryFaults(seed);
    const all = DRIVERS.filter(driver => driver.includes(driverFilter));
    const rounds: OrmRound[] = [];
    for (const driver of all) rounds.push(await runRound(cluster, driver, durationMs / all.length, faults, onLine));
    return { seed, rounds, clean: rounds.every(({ error }) => error === '') };
  } finally {
    await cluster.destroy();
  }
}

async function runRound(
  cluster: TestCluster,
  driver: string,
  durationMs: number,
  faults: Iterator<Fault>,
  onLine: (line: string) => void,
): Promise<OrmRound> {
  await resetSchema(cluster);
  await cluster.waitUntilHealthy();
  const child = spawn(process.execPath, [join(CLIENTS_DIRECTORY, 'drivers', driver), cluster.url], {
    env: { ...process.env, CONTINUITY: '1' },
  });
  const ended = waitForExit(child, null, durationMs + 240_000);
  // Wait for the migrations to finish, since they are not ordinary transactions.
  await Promise.race([once(child.stdout, 'data'), ended]);
  const endAtMs = performance.now() + Math.max(durationMs, LAST_FAULT_MARGIN_MS);
  const name = driver.replace('.mjs', '');
  const injected = await injectPrimaryFaults(
    cluster,
    faults,
    () => child.exitCode !== null || performance.now() > endAtMs,
    line => onLine(`${name}: ${line}`),
  );
  child.stdin.end();
  const { code, stdout, stderr } = await ended;
  const count = stdout.replace('begun', '').trim();
  const error = code === 0 ? '' : stripStackTrace(stderr) || `it ended with ${code}`;
  onLine(`${name}: ${error === '' ? `clean, ${count} transactions, ${injected.length} faults` : error}`);
  return { driver, faults: injected, transactions: Number(count), error };
}

/** Returns the error output without stack frames and long source lines. */
const stripStackTrace = (stderr: string): string =>
  stderr
    .split('\n')
    .filter(line => line.length < 500 && !/^\s+at /.test(line))
    .join('\n')
    .slice(0, 2_000);

/** Every driver creates its own tables with its own migrations. */
async function resetSchema(cluster: TestCluster): Promise<void> {
  const client = cluster.client();
  await client.connect();
  await client.query('DROP SCHEMA public CASCADE; CREATE SCHEMA public');
  await client.end();
}
