// Times the rewind of a diverged primary with Understudy and with pg_rewind.

import { execFile } from 'node:child_process';
import { join } from 'node:path';
import { promisify } from 'node:util';
import { runCommand } from '../../packages/server/src/postgres/command.ts';
import { clone, rewind } from '../../packages/server/src/postgres/index.ts';
import { type Bench, CREDENTIALS, eventually, type Member, sql } from '../../packages/server/test/integration/postgres-fixture.ts';

const DEADLINE_MS = 600_000;
/** Number of TPC-B transactions between the last checkpoint and the fork, and on each side after the fork. */
const [BEFORE, AFTER] = [5000, 500];

const addressOf = ({ spec }: Member) => ({ host: '127.0.0.1', port: spec.settings.port });

async function work(member: Member, transactions: number): Promise<void> {
  const args = ['-n', '-h', '127.0.0.1', '-p', String(addressOf(member).port), '-U', 'postgres', '-c', '4', '-t', String(transactions / 4)];
  await promisify(execFile)('pgbench', args, { env: { ...process.env, PGDATABASE: 'postgres', PGPASSWORD: CREDENTIALS.superuser } });
}

async function follow(primary: Member, replica: Member): Promise<void> {
  await replica.server.start({ role: 'replica', upstream: { ...addressOf(primary), applicationName: replica.id, slotName: null } });
  await replica.server.waitUntilReady(DEADLINE_MS);
}

/** Fails over repeatedly between two servers with pgbench tables, and rewinds the diverged one with each tool in turn. Returns the durations in seconds, by table row. */
export async function measureRewinds(bench: Bench, first: Member, rounds: number): Promise<Record<string, number[]>> {
  const ways: Record<string, (old: Member, next: Member) => Promise<unknown>> = {
    Understudy: (old, next) => rewind(old.spec, { source: addressOf(next), slotName: 'rewound' }),
    pg_rewind: async (old, next) => {
      await sql(next, 'CHECKPOINT');
      const args = ['-D', old.spec.paths.dataDirectory, `--source-server=host=127.0.0.1 port=${addressOf(next).port} user=postgres`];
      const options = { timeoutMs: DEADLINE_MS, env: { PGPASSWORD: CREDENTIALS.superuser } };
      const { exitCode, stderr } = await runCommand(bench.account, join(bench.provider.binDirectory, 'pg_rewind'), args, options);
      if (exitCode !== 0) throw new Error(stderr);
    },
  };
  let [old, next] = [first, await bench.member('next')];
  await clone(next.spec, { source: addressOf(old), systemId: await old.server.systemId(), slotName: null });
  await follow(old, next);
  const secondsOf: Record<string, number[]> = {};
  for (let round = 0; round < rounds; round++) {
    for (const [name, way] of Object.entries(ways)) {
      await diverge(old, next);
      const beganAtMs = performance.now();
      const note = (what: string): number => (secondsOf[`${what} ${name}`] ??= []).push((performance.now() - beganAtMs) / 1000);
      await way(old, next);
      note('rewind by');
      await follow(next, old);
      note('until it takes connections, by');
      [old, next] = [next, old];
    }
  }
  return secondsOf;
}

async function diverge(old: Member, next: Member): Promise<void> {
  await sql(old, 'CHECKPOINT');
  await work(old, BEFORE);
  const [row] = await sql(old, 'SELECT pg_current_wal_flush_lsn() AS lsn');
  await eventually(async () => (await sql(next, `SELECT WHERE pg_last_wal_replay_lsn() >= '${row!['lsn']}'`)).length, 'replay');
  await next.server.isolate(DEADLINE_MS);
  await next.server.promote(null, DEADLINE_MS);
  await next.server.setSynchronousNames({ kind: 'none' }, DEADLINE_MS);
  for (const member of [old, next]) await work(member, AFTER);
  await old.server.stop(DEADLINE_MS);
}
