// Runs pgbench against a cluster during repeated failovers, and checks that every acknowledged transaction is applied
// exactly once, and that nearly all interrupted ones continue.

import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { TestCluster } from '../support/cluster.ts';
import { expectSuccess, type ProcessResult, run } from '../support/program.ts';
import { until } from '../support/wait.ts';
import type { Fault } from './faults.ts';
import { injectPrimaryFaults, LAST_FAULT_MARGIN_MS, planPrimaryFaults } from './primary-faults.ts';

export const PGBENCH_MODES = ['simple', 'extended', 'prepared'] as const;
export type PgbenchMode = (typeof PGBENCH_MODES)[number];

const CLIENTS = 16;
const SCALE = 5;
/**
 * While a killed primary's backends exit one after another, a row lock can pass to a second open transaction. Neither
 * may continue, so some replays must be refused. This is their limit, as a share of the successful replays.
 */
const MAX_REFUSED_SHARE = 0.1;
const REFUSED_REPLAY = /client (\d+) got an error .* could not continue on another server/;

/**
 * pgbench's TPC-B transaction, extended with a unique ID so that missing and duplicated transactions can be detected.
 */
const TRANSACTION = `\\set n :n + 1
\\set aid random(1, 100000 * :scale)
\\set bid random(1, 1 * :scale)
\\set tid random(1, 10 * :scale)
\\set delta random(-5000, 5000)
BEGIN;
UPDATE pgbench_accounts SET abalance = abalance + :delta WHERE aid = :aid;
SELECT abalance FROM pgbench_accounts WHERE aid = :aid;
UPDATE pgbench_tellers SET tbalance = tbalance + :delta WHERE tid = :tid;
UPDATE pgbench_branches SET bbalance = bbalance + :delta WHERE bid = :bid;
INSERT INTO pgbench_history (tid, bid, aid, delta, mtime, round, client, n)
  VALUES (:tid, :bid, :aid, :delta, CURRENT_TIMESTAMP, :round, :client_id, :n);
END;
`;
/** A single autocommit write. */
const STATEMENT = `\\set n :n + 1
INSERT INTO pgbench_history (delta, mtime, round, client, n) VALUES (0, CURRENT_TIMESTAMP, :round, :client_id, :n);
`;

export interface PgbenchOptions {
  readonly seed: number;
  /** The total for all query modes, which run in turn. */
  readonly durationMs: number;
  readonly replicas: number;
  readonly modes: readonly PgbenchMode[];
  readonly onLine: (line: string) => void;
}

export interface PgbenchRound {
  readonly mode: PgbenchMode;
  readonly faults: readonly Fault[];
  /** The number of transactions that pgbench saw commit. */
  readonly acknowledged: number;
  /** The number of transactions that got 40001, because another one may have used their locks. */
  readonly refused: number;
  /** pgbench's other error lines. Empty if the round passed. */
  readonly errors: readonly string[];
  /** Missing transactions, as `client-number`. */
  readonly lost: readonly string[];
  readonly doubled: readonly string[];
  readonly isBalanced: boolean;
}

export interface PgbenchReport {
  readonly seed: number;
  readonly rounds: readonly PgbenchRound[];
  /** The router's retry counts for work that failovers interrupted, by cause. */
  readonly retries: Readonly<Record<string, number>>;
  readonly clean: boolean;
}

/**
 * Runs pgbench with 16 clients while the primary is killed, lost, hung and switched over. It must notice nothing but
 * pauses and a few refused replays.
 */
export async function runPgbench({
  seed,
  durationMs,
  replicas,
  modes,
  onLine,
}: PgbenchOptions): Promise<PgbenchReport> {
  const cluster = await TestCluster.start({ replicas });
  try {
    expectSuccess(await run('pgbench', ['-i', '-s', String(SCALE), '-q', cluster.url], { timeoutMs: 300_000 }));
    await queryPrimary(cluster, 'ALTER TABLE pgbench_history ADD round int, ADD client int, ADD n int');
    writeFileSync(join(cluster.parent, 'transaction.sql'), TRANSACTION);
    writeFileSync(join(cluster.parent, 'statement.sql'), STATEMENT);
    const faults = planPrimaryFaults(seed);
    const rounds: PgbenchRound[] = [];
    for (const mode of modes)
      rounds.push(await runRound(cluster, mode, rounds.length, durationMs / modes.length, faults, onLine));
    const retries = await readRetryCounts(cluster);
    const refused = rounds.reduce((sum, round) => sum + round.refused, 0);
    const clean = rounds.every(isClean) && refused <= MAX_REFUSED_SHARE * (retries['carried-over'] ?? 0);
    return { seed, rounds, retries, clean };
  } finally {
    await cluster.destroy();
  }
}

function isClean({ errors, lost, doubled, isBalanced }: PgbenchRound): boolean {
  return errors.length === 0 && lost.length === 0 && doubled.length === 0 && isBalanced;
}

async function runRound(
  cluster: TestCluster,
  mode: PgbenchMode,
  round: number,
  durationMs: number,
  faults: Iterator<Fault>,
  onLine: (line: string) => void,
): Promise<PgbenchRound> {
  const begin = performance.now();
  let isOver = false;
  const bench = pgbench(cluster, mode, round, durationMs).finally(() => (isOver = true));
  await until('transactions', async () => isOver || (await count(cluster, round)) > CLIENTS);
  const injected = await injectPrimaryFaults(
    cluster,
    faults,
    () => isOver || performance.now() - begin > durationMs - LAST_FAULT_MARGIN_MS,
    line => onLine(`${mode}: ${line}`),
  );
  const outcome = await bench;
  await cluster.waitUntilHealthy();
  const found = { mode, faults: injected, ...(await compare(cluster, round, outcome)) };
  for (const error of found.errors) onLine(`  ${error}`);
  onLine(
    `${mode}: ${isClean(found) ? 'clean' : 'NOT CLEAN'}, ${found.acknowledged} transactions, ${found.refused} refused, ${injected.length} faults`,
  );
  return found;
}

function pgbench(cluster: TestCluster, mode: PgbenchMode, round: number, durationMs: number): Promise<ProcessResult> {
  const variables = ['n=0', `round=${round}`, `scale=${SCALE}`].flatMap(each => ['-D', each]);
  const scripts = ['transaction.sql@3', 'statement.sql@1'].flatMap(each => ['-f', join(cluster.parent, each)]);
  const seconds = Math.round(durationMs / 1000);
  const args = [
    '-n',
    '--verbose-errors',
    '-c',
    String(CLIENTS),
    '-j',
    '2',
    '-M',
    mode,
    '-T',
    String(seconds),
    ...variables,
    ...scripts,
    cluster.url,
  ];
  return run('pgbench', args, { timeoutMs: durationMs + 120_000 });
}

/** Each client numbers its transactions consecutively, so every number up to its last must be present exactly once. */
async function compare(
  cluster: TestCluster,
  round: number,
  { code, stdout, stderr }: ProcessResult,
): Promise<Omit<PgbenchRound, 'mode' | 'faults'>> {
  const acknowledged = Number(/actually processed: (\d+)/.exec(stdout)?.[1] ?? 0);
  const lines = stderr.split('\n');
  const refusedClients = lines.flatMap(line => REFUSED_REPLAY.exec(line)?.[1] ?? []);
  const errors = lines.filter(line => !REFUSED_REPLAY.test(line) && /error|detail|abort|fatal|lost/i.test(line));
  const doubled = await queryPrimary(
    cluster,
    `SELECT client || '-' || n AS name FROM pgbench_history WHERE round = ${round} GROUP BY client, n HAVING count(*) > 1`,
  );
  const lost = await queryPrimary(
    cluster,
    `SELECT client || '-' || n AS name FROM (SELECT client, max(n) AS last FROM pgbench_history WHERE round = ${round} GROUP BY client) AS c,
       generate_series(1, last) AS n WHERE NOT EXISTS (SELECT FROM pgbench_history AS h WHERE h.round = ${round} AND h.client = c.client AND h.n = n.n)`,
  );
  const stored = await count(cluster, round);
  const [sums] = await queryPrimary(
    cluster,
    `SELECT (SELECT sum(abalance) FROM pgbench_accounts) AS a, (SELECT sum(tbalance) FROM pgbench_tellers) AS t,
       (SELECT sum(bbalance) FROM pgbench_branches) AS b, (SELECT sum(delta) FROM pgbench_history) AS h`,
  );
  const names = (rows: readonly Record<string, unknown>[]): string[] => rows.map(row => String(row['name']));
  // Each refusal explains one missing number of its client.
  const missing = names(lost);
  for (const client of refusedClients) {
    const index = missing.findIndex(name => name.startsWith(`${client}-`));
    if (index >= 0) missing.splice(index, 1);
  }
  return {
    acknowledged,
    refused: refusedClients.length,
    errors: [
      ...errors,
      ...(code === 0 ? [] : [`pgbench ended with ${code}`]),
      // The counts must match only if every client finished, because only then was each one's last transaction
      // acknowledged.
      ...(code === 0 && stored !== acknowledged ? [`${acknowledged} were acknowledged, and ${stored} are there`] : []),
    ],
    lost: missing,
    doubled: names(doubled),
    isBalanced: new Set(Object.values(sums ?? {})).size === 1,
  };
}

async function count(cluster: TestCluster, round: number): Promise<number> {
  return Number(
    (await queryPrimary(cluster, `SELECT count(*) AS n FROM pgbench_history WHERE round = ${round}`))[0]?.['n'],
  );
}

async function queryPrimary(cluster: TestCluster, text: string): Promise<Record<string, unknown>[]> {
  const client = cluster.client();
  await client.connect();
  try {
    return (await client.query(`/* understudy:primary */ ${text}`)).rows as Record<string, unknown>[];
  } finally {
    await client.end();
  }
}

/** Reads `understudy_router_retries_total` by cause. */
async function readRetryCounts(cluster: TestCluster): Promise<Record<string, number>> {
  const text = await (await fetch(`http://127.0.0.1:${cluster.httpPort}/metrics`)).text();
  return Object.fromEntries(
    [...text.matchAll(/retries_total\{[^}]*cause="([^"]+)"[^}]*\} (\d+)/g)].map(([, why, n]) => [why, Number(n)]),
  );
}
