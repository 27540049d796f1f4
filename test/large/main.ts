// Takes a large database under steady writes through new replicas, a backup, a long export, failovers and a restore.
// Fails unless each step succeeds at its first attempt, within the limits of memory, CPU time and failover time.
//
//     npm run check -- large [--size-mb 5200] [--wal-mb-per-second 5] [--span-mb 4200] [--export-seconds 300]
//
// Needs Linux, a PostgreSQL with pg_basebackup, and ten times the size in free disk space.

import assert from 'node:assert/strict';
import { rmSync, writeFileSync } from 'node:fs';
import { rm } from 'node:fs/promises';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { inspect, parseArgs } from 'node:util';
import { trySignal } from '@understudy/os';
import { median } from '../../bench/lib/stats.ts';
import type { MemberStatus, StatusDocument } from '../../packages/server/src/api/types.ts';
import { copyLogs, fetchAllEvents } from '../chaos/run.ts';
import { primaryOf, TestCluster } from '../support/cluster.ts';
import { expectSuccess, run } from '../support/program.ts';
import { isSettled } from '../support/settled.ts';
import { readCpuSeconds, watchPeakMemory } from './resources.ts';
import {
  connect,
  createTables,
  exportOrders,
  queryValue,
  ROWS_PER_MB,
  readDigest,
  readWalBytes,
  write,
} from './workload.ts';

const MB = 1024 ** 2;
const STEP_TIMEOUT_MS = 3_600_000;
const LIMITS = { memoryMb: 300, cpuRatio: 1.5, failoverRatio: 2 };
const LOG_DIRECTORY = 'test-results/large';
const FAILURE_EVENTS =
  /^(clone-failed|backup-failed|backup-unproven|test-restore-skipped|archive-(gap|damaged)|slot-lost)$/;

const { values } = parseArgs({
  options: {
    'size-mb': { type: 'string', default: '5200' },
    'wal-mb-per-second': { type: 'string', default: '5' },
    /** The WAL that is written during the slowed copy. */
    'span-mb': { type: 'string', default: '4200' },
    'export-seconds': { type: 'string', default: '300' },
    /** How often each side of a comparison is measured. */
    rounds: { type: 'string', default: '3' },
  },
});
const option = (name: keyof typeof values): number => Number(values[name]);
if (!Object.values(values).every(value => /^[1-9]\d*$/.test(value))) throw new Error('the options need whole numbers');
const rows = option('size-mb') * ROWS_PER_MB;

const [cluster, restored] = [await TestCluster.prepare(), await TestCluster.prepare()];
const archive = join(restored.parent, 'archive');
const peakMemoryMb = watchPeakMemory();

const print = (line: string): unknown =>
  process.stdout.write(`${(performance.now() / 1000).toFixed(0).padStart(5)} s  ${line}\n`);
const command = async (...args: string[]): Promise<unknown> => expectSuccess(await cluster.command(...args));
const urlOf = ({ port }: MemberStatus): string => Object.assign(new URL(cluster.url), { port }).href;
const countEvents = async (kind: string): Promise<number> =>
  (await fetchAllEvents(cluster)).filter(event => event.kind === kind).length;

/** Polls slowly, to leave the processors to the cluster. */
async function waitFor(description: string, matches: (status: StatusDocument) => unknown): Promise<StatusDocument> {
  for (const deadlineAtMs = performance.now() + STEP_TIMEOUT_MS; performance.now() < deadlineAtMs; await sleep(200)) {
    const status = await cluster.status().catch(() => null);
    if (status !== null && matches(status)) return status;
  }
  throw new Error(`timed out waiting for ${description}`);
}

const settle = (): Promise<StatusDocument> =>
  waitFor(
    'a settled cluster',
    status => isSettled(status) && status.members.every(({ lagBytes }) => (lagBytes ?? 0) < 4 * MB),
  );

function checkLimit(name: string, value: number, limit: number): void {
  print(`${name}: ${Number(value.toFixed(2))} (limit ${limit})${value <= limit ? '' : '  PROBLEM'}`);
  if (!(value <= limit)) process.exitCode = 1;
}

/** Runs a step. A failure is reported with the cluster's logs, and the later steps still run: a run takes an hour. */
async function step(name: string, action: () => Promise<unknown>): Promise<void> {
  print(`begin: ${name}`);
  try {
    await action();
  } catch (error) {
    process.exitCode = 1;
    const directory = join(LOG_DIRECTORY, name.replaceAll(' ', '-'));
    print(`PROBLEM in ${name}; see ${directory}\n${inspect(error)}`);
    for (const [part, { parent }] of Object.entries({ cluster, restored })) copyLogs(parent, join(directory, part));
    writeFileSync(join(directory, 'status.json'), JSON.stringify(await cluster.status().catch(String), null, 2));
  }
}

async function underWrites(steps: () => Promise<void>): Promise<void> {
  const stop = new AbortController();
  const [startBytes, startMs] = [await readWalBytes(cluster.url), performance.now()];
  const [ids] = await Promise.all([
    write(cluster.url, rows, option('wal-mb-per-second') * MB, stop.signal),
    steps().finally(() => stop.abort()),
  ]);
  const rate = ((await readWalBytes(cluster.url)) - startBytes) / MB / ((performance.now() - startMs) / 1000);
  assert.equal(
    await queryValue(cluster.url, `select count(*) from ledger where id = any('{${ids}}')`),
    `${ids.length}`,
  );
  print(`all ${ids.length} acknowledged writes are there; ${rate.toFixed(1)} MB/s of WAL`);
  assert.ok(rate >= 0.95 * option('wal-mb-per-second'), 'the writer did not reach its rate');
}

/** Adds a replica, and calls `onCopied` when its copy is complete. */
async function addReplica(onCopied: (replica: MemberStatus) => unknown): Promise<string> {
  const watchCopy = async (): Promise<string> => {
    const { members } = await waitFor('a copy', status => status.members.some(({ copied }) => copied));
    const replica = members.find(({ copied }) => copied)!;
    await waitFor('the end of the copy', status => status.members.every(({ copied }) => !copied));
    await onCopied(replica);
    return replica.id;
  };
  const [id] = await Promise.all([watchCopy(), command('replica', 'add')]);
  await settle();
  return id;
}

/** Both sides count the receiver and the server's senders. pg_basebackup has its default options. */
async function compareCopies(): Promise<void> {
  const primary = primaryOf(await settle());
  const program = join(
    await queryValue(cluster.url, "select setting from pg_config where name = 'BINDIR'"),
    'pg_basebackup',
  );
  const senders = (): number => readCpuSeconds(primary.postmasterPid!).children;
  const [theirs, ours]: [number[], number[]] = [[], []];
  for (let round = 1; round <= option('rounds'); round++) {
    const directory = join(cluster.parent, 'copy');
    const before = senders() + readCpuSeconds(process.pid).children;
    expectSuccess(
      await run(program, ['-d', urlOf(primary), '-D', directory, '-c', 'fast'], { timeoutMs: STEP_TIMEOUT_MS }),
    );
    theirs.push(senders() + readCpuSeconds(process.pid).children - before);
    await rm(directory, { recursive: true });
    const sendersBefore = senders();
    const id = await addReplica(({ agentPid }) => {
      const { own, children } = readCpuSeconds(agentPid!);
      ours.push(senders() - sendersBefore + own + children);
    });
    print(`CPU of a copy: pg_basebackup ${theirs.at(-1)!.toFixed(1)} s, a new replica ${ours.at(-1)!.toFixed(1)} s`);
    if (round < option('rounds')) await command('replica', 'remove', id, '--yes');
  }
  checkLimit('CPU of a new replica, relative to pg_basebackup', median(ours) / median(theirs), LIMITS.cpuRatio);
}

async function addReplicaSlowly(): Promise<void> {
  const rateKb = Math.floor((1024 * option('size-mb') * option('wal-mb-per-second')) / option('span-mb'));
  await command('config', 'set', 'understudy.max_copy_rate', `${rateKb}kB`);
  const startBytes = await readWalBytes(cluster.url);
  let spanMb = 0;
  await addReplica(async ({ id }) => {
    spanMb = Math.round(((await readWalBytes(cluster.url)) - startBytes) / MB);
    print(`the slowed copy of ${id} spanned ${spanMb} MB of WAL`);
  });
  await command('config', 'set', 'understudy.max_copy_rate', '0');
  assert.ok(spanMb >= option('span-mb'), 'the copy spanned too little WAL');
}

/** Starts an export, and makes the replay of its replica wait for it. */
async function startBlockingExport(): Promise<{ readonly outcome: Promise<[number, number] | Error> }> {
  let outcome!: Promise<[number, number] | Error>;
  await new Promise<void>(resolve => {
    outcome = exportOrders(cluster.url, rows, option('export-seconds'), resolve)
      .catch((error: Error) => error)
      .finally(resolve);
  });
  await queryValue(cluster.url, "set lock_timeout = '10s'", 'truncate jobs');
  await cluster.waitForStatus('held replay', ({ members }) => members.some(({ replayBlocker }) => replayBlocker));
  return { outcome };
}

/** Returns the milliseconds from the kill of the primary to the next acknowledged write. */
async function timeFailover(): Promise<number> {
  const { id, postmasterPid } = primaryOf(await cluster.status());
  const client = await connect(cluster.url);
  const startMs = performance.now();
  process.kill(postmasterPid!, 'SIGKILL');
  await cluster.waitForStatus('an election', ({ primary }) => primary !== id);
  await client.query('insert into ledger default values');
  const outageMs = Math.round(performance.now() - startMs);
  await client.end();
  await settle();
  return outageMs;
}

async function compareFailovers(): Promise<void> {
  const [without, during]: [number[], number[]] = [[], []];
  for (let round = 1; round <= option('rounds'); round++) {
    without.push(await timeFailover());
    const { outcome } = await startBlockingExport();
    const backlogMb = (option('export-seconds') * option('wal-mb-per-second')) / 5;
    await waitFor('a backlog', ({ members }) => members.some(({ lagBytes }) => (lagBytes ?? 0) > backlogMb * MB));
    during.push(await timeFailover());
    print(`failover: ${without.at(-1)} ms, and ${during.at(-1)} ms during an export that held back ${backlogMb} MB`);
    print(`that export: ${await outcome}`);
  }
  checkLimit(
    'a failover during an export, relative to one without',
    median(during) / median(without),
    LIMITS.failoverRatio,
  );
}

async function failOverWithRewind(): Promise<void> {
  const primary = primaryOf(await settle());
  const rewinds = await countEvents('rewind-finished');
  const senders = await queryValue(
    urlOf(primary),
    "select string_agg(pid::text, ',') from pg_stat_replication where sync_priority > 0",
  );
  const pids = senders.split(',').map(Number);
  for (const pid of pids) process.kill(pid, 'SIGSTOP');
  await queryValue(
    urlOf(primary),
    'set synchronous_commit = local',
    'insert into ledger select generate_series(-10000, -1)',
  );
  for (const pid of [primary.postmasterPid!, ...pids]) trySignal(pid, 'SIGKILL');
  await waitFor('a new primary', status => status.primary !== primary.id);
  await settle();
  assert.ok((await countEvents('rewind-finished')) > rewinds, 'nothing was rewound');
  print(`${primary.id} was rewound after a failover`);
}

async function compareRowsAndRestore(): Promise<void> {
  const stoppedAtMs = Date.now();
  const digest = await readDigest(urlOf(primaryOf(await settle())));
  const { members } = await waitFor(
    'the archive',
    status => (status.archive?.newestAtMs ?? 0) > stoppedAtMs && status.members.every(({ lagBytes }) => !lagBytes),
  );
  for (const member of members) assert.equal(await readDigest(urlOf(member)), digest, member.id);
  const failures = (await fetchAllEvents(cluster)).filter(({ kind }) => FAILURE_EVENTS.test(kind));
  for (const { message } of failures) print(message);
  checkLimit('failed steps', failures.length, 0);
  checkLimit('copies of replicas', await countEvents('clone-started'), option('rounds') + 1);
  copyLogs(cluster.parent, join(LOG_DIRECTORY, 'end'));
  await command('destroy', '--yes');
  print('all members have the same rows');
  expectSuccess(await restored.up('--replicas', '0', '--from', archive));
  assert.equal(await readDigest(restored.url), digest);
  print('a restore has the same rows');
}

try {
  rmSync(LOG_DIRECTORY, { recursive: true, force: true });
  cluster.commandTimeoutMs = restored.commandTimeoutMs = STEP_TIMEOUT_MS;
  expectSuccess(await cluster.up('--replicas', '0'));
  await createTables(cluster.url, rows);
  print(`PostgreSQL ${await queryValue(cluster.url, 'show server_version')}`);
  print(`loaded ${await queryValue(cluster.url, 'select pg_size_pretty(pg_database_size(current_database()))')}`);
  await step('copies', () => underWrites(compareCopies));
  await command('down');
  expectSuccess(await cluster.up('--backups-to', archive));
  await step('writes', () =>
    underWrites(async () => {
      await step('backup', () => waitFor('a backup', status => status.archive?.backups));
      await step('slowed copy', addReplicaSlowly);
      await step('test restore', () => waitFor('a test restore', status => status.archive?.provenAtMs));
      await step('export', async () =>
        assert.deepEqual(await (await startBlockingExport()).outcome, [rows, (rows * (rows + 1)) / 2]),
      );
      await step('rewind', failOverWithRewind);
      await step('failovers', compareFailovers);
    }),
  );
  await step('restore', compareRowsAndRestore);
  print(`${process.exitCode ? 'failed' : 'passed'}; the logs are in ${LOG_DIRECTORY}`);
} finally {
  for (const [program, megabytes] of peakMemoryMb) checkLimit(`MB of ${program}`, megabytes, LIMITS.memoryMb);
  await cluster.destroy();
  await restored.destroy();
}
