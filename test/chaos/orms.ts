// Runs real ORMs against a cluster during repeated failovers. They must see no error.

import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { join } from 'node:path';
import type { StatusDocument } from '../../packages/server/src/api/types.ts';
import { here, installDrivers, onPg, throughRouter } from '../clients/drivers.ts';
import { Cluster, primaryOf } from '../support/cluster.ts';
import { outcomeOf } from '../support/program.ts';
import type { Fault } from './faults.ts';
import { LAST_BLOW_MS, planStrikes, strike } from './strikes.ts';

export interface OrmsOptions {
  readonly seed: number;
  /** The total for all drivers. */
  readonly durationMs: number;
  readonly replicas: number;
  readonly onLine: (line: string) => void;
  /** Only drivers whose names contain this text are run. */
  readonly named: string;
}

export interface OrmRound {
  readonly driver: string;
  readonly door: 'router' | 'in process';
  readonly blows: readonly Fault[];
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

/** Runs each ORM's transactions, through the proxy and in process, while the primary is killed, lost, hung and switched over. */
export async function runOrms({ seed, durationMs, replicas, onLine, named }: OrmsOptions): Promise<OrmsReport> {
  installDrivers();
  const cluster = await Cluster.start('--replicas', String(replicas));
  try {
    const blows = planStrikes(seed);
    const all = [
      ...throughRouter.map(driver => ({ driver, door: 'router' }) as const),
      ...onPg.map(driver => ({ driver, door: 'in process' }) as const),
    ].filter(({ driver }) => driver.includes(named));
    const rounds: OrmRound[] = [];
    for (const one of all) rounds.push(await runRound(cluster, one, durationMs / all.length, blows, onLine));
    return { seed, rounds, clean: rounds.every(({ error }) => error === '') };
  } finally {
    await cluster.destroy();
  }
}

async function runRound(
  cluster: Cluster,
  { driver, door }: Pick<OrmRound, 'driver' | 'door'>,
  durationMs: number,
  blows: Iterator<Fault>,
  onLine: (line: string) => void,
): Promise<OrmRound> {
  await emptied(cluster);
  const status = await cluster.whenHealthy();
  const url = new URL(cluster.url);
  // The URL names one server, as it would without Understudy. The environment lists the others.
  if (door === 'in process') url.port = String(primaryOf(status).port);
  const inProcess = { UNDERSTUDY_SERVERS: serversOf(status), UNDERSTUDY_API: `127.0.0.1:${cluster.httpPort}` };
  const child = spawn(process.execPath, [join(here, 'drivers', driver), url.href], {
    env: { ...process.env, CONTINUITY: '1', ...(door === 'router' ? {} : inProcess) },
  });
  const ended = outcomeOf(child, null, durationMs + 240_000);
  // Wait for the migrations to finish, since they are not ordinary transactions.
  await Promise.race([once(child.stdout, 'data'), ended]);
  const endAtMs = performance.now() + Math.max(durationMs, LAST_BLOW_MS);
  const name = `${driver.replace('.mjs', '')}, ${door}`;
  const inflicted = await strike(
    cluster,
    blows,
    () => child.exitCode !== null || performance.now() > endAtMs,
    line => onLine(`${name}: ${line}`),
  );
  child.stdin.end();
  const { code, stdout, stderr } = await ended;
  const count = stdout.replace('begun', '').trim();
  const error = code === 0 ? '' : wordsOf(stderr) || `it ended with ${code}`;
  onLine(`${name}: ${error === '' ? `clean, ${count} transactions, ${inflicted.length} blows` : error}`);
  return { driver, door, blows: inflicted, transactions: Number(count), error };
}

/** Returns the error output without stack frames and long source lines. */
const wordsOf = (stderr: string): string =>
  stderr
    .split('\n')
    .filter(line => line.length < 500 && !/^\s+at /.test(line))
    .join('\n')
    .slice(0, 2_000);

/** Every driver creates its own tables with its own migrations. */
async function emptied(cluster: Cluster): Promise<void> {
  const client = cluster.client();
  await client.connect();
  await client.query('DROP SCHEMA public CASCADE; CREATE SCHEMA public');
  await client.end();
}

function serversOf({ members }: StatusDocument): string {
  return members.map(({ host, port }) => `${host}:${port}`).join(',');
}
