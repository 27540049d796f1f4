// Times the rewind of a diverged primary with Understudy and with pg_rewind.

import { execFile } from 'node:child_process';
import { join } from 'node:path';
import { promisify } from 'node:util';
import { runCommand } from '@understudy/os';
import { cloneServer, rewindServer } from '@understudy/postgres/datadir';
import { CREDENTIALS, type Sandbox, sql, type TestMember } from '../../test/support/postgres-fixture.ts';
import { until } from '../../test/support/wait.ts';

const TIMEOUT_MS = 600_000;
/** Number of TPC-B transactions between the last checkpoint and the fork, and on each side after the fork. */
const [TRANSACTIONS_BEFORE_FORK, TRANSACTIONS_AFTER_FORK] = [5000, 500];

const addressOf = ({ spec }: TestMember) => ({ host: '127.0.0.1', port: spec.settings.port });

async function runTransactions(member: TestMember, transactions: number): Promise<void> {
  const args = [
    '-n',
    '-h',
    '127.0.0.1',
    '-p',
    String(addressOf(member).port),
    '-U',
    'postgres',
    '-c',
    '4',
    '-t',
    String(transactions / 4),
  ];
  await promisify(execFile)('pgbench', args, {
    env: { ...process.env, PGDATABASE: 'postgres', PGPASSWORD: CREDENTIALS.superuser },
  });
}

async function startAsReplica(primary: TestMember, replica: TestMember): Promise<void> {
  await replica.server.start({
    role: 'replica',
    upstream: { ...addressOf(primary), applicationName: replica.id, slotName: null },
  });
  await replica.server.waitUntilReady(TIMEOUT_MS);
}

/**
 * Fails over repeatedly between two servers with pgbench tables, and rewinds the diverged one with each tool in turn.
 * Returns the durations in seconds, by table row.
 */
export async function measureRewinds(
  bench: Sandbox,
  first: TestMember,
  rounds: number,
): Promise<Record<string, number[]>> {
  const methods: Record<string, (old: TestMember, next: TestMember) => Promise<unknown>> = {
    Understudy: (old, next) => rewindServer(old.spec, { source: addressOf(next), slotName: 'rewound' }),
    pg_rewind: async (old, next) => {
      await sql(next, 'CHECKPOINT');
      const args = [
        '-D',
        old.spec.paths.dataDirectory,
        `--source-server=host=127.0.0.1 port=${addressOf(next).port} user=postgres`,
      ];
      const options = { timeoutMs: TIMEOUT_MS, env: { PGPASSWORD: CREDENTIALS.superuser } };
      const { exitCode, stderr } = await runCommand(
        bench.account,
        join(bench.provider.binDirectory, 'pg_rewind'),
        args,
        options,
      );
      if (exitCode !== 0) throw new Error(stderr);
    },
  };
  let [old, next] = [first, await bench.member('next')];
  await cloneServer(next.spec, { source: addressOf(old), systemId: await old.server.systemId(), slotName: null });
  await startAsReplica(old, next);
  const timings: Record<string, number[]> = {};
  for (let round = 0; round < rounds; round++) {
    for (const [name, method] of Object.entries(methods)) {
      await diverge(old, next);
      const beganAtMs = performance.now();
      const recordTime = (label: string): number =>
        (timings[`${label} ${name}`] ??= []).push((performance.now() - beganAtMs) / 1000);
      await method(old, next);
      recordTime('rewind by');
      await startAsReplica(next, old);
      recordTime('until it takes connections, by');
      [old, next] = [next, old];
    }
  }
  return timings;
}

async function diverge(old: TestMember, next: TestMember): Promise<void> {
  await sql(old, 'CHECKPOINT');
  await runTransactions(old, TRANSACTIONS_BEFORE_FORK);
  const [row] = await sql(old, 'SELECT pg_current_wal_flush_lsn() AS lsn');
  await until(
    'replay',
    async () => (await sql(next, `SELECT WHERE pg_last_wal_replay_lsn() >= '${row!['lsn']}'`)).length,
  );
  await next.server.stopReceivingWal(TIMEOUT_MS);
  await next.server.promote(null, AbortSignal.timeout(TIMEOUT_MS));
  await next.server.setSynchronousNames({ kind: 'none' }, TIMEOUT_MS);
  for (const member of [old, next]) await runTransactions(member, TRANSACTIONS_AFTER_FORK);
  await old.server.stop(TIMEOUT_MS);
}
