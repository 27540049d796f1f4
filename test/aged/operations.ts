// Performs the operations of the aged-cluster test, and updates the model to match.

import { readFileSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import type { StatusDocument } from '../../packages/server/src/api/types.ts';
import { primaryOf } from '../support/cluster.ts';
import { expectSuccess, run } from '../support/program.ts';
import { until } from '../support/wait.ts';
import { checkAndDeleteCopy, compareRestoredData, type Difference } from './checks.ts';
import { selectColumn } from './sql.ts';
import type { Operation, Step } from './steps.ts';
import { LOGICAL_SLOTS, type Snapshot, type World } from './world.ts';

/** The operations that may change the primary, and the promise that a logical slot needs to survive them. */
const NEEDED_PROMISE: Partial<Record<Operation, 'survivesSwitchover' | 'survivesFailover'>> = {
  switchover: 'survivesSwitchover',
  'restart-all': 'survivesSwitchover',
  'kill-primary': 'survivesFailover',
  'kill-primary-ahead': 'survivesFailover',
  'freeze-primary-ahead': 'survivesFailover',
};

/** How many rows the publisher writes while the replicas receive no WAL. */
const ROWS_AHEAD = 5;
const MAX_FORK_ATTEMPTS = 5;

/**
 * Performs a step while the writers run, and waits until the cluster is healthy. Then creates those logical slots anew
 * for which `status` made no promise. Returns what the step itself found to differ. Throws if a command fails.
 */
export async function performStep(world: World, step: Step): Promise<Difference> {
  const before = await world.cluster.status();
  const difference = await performOperation(world, step, before);
  const after = await world.cluster.waitUntilHealthy();
  const promise = NEEDED_PROMISE[step.operation];
  if (promise === undefined)
    return difference ?? (after.primary === before.primary ? null : `the primary changed to ${after.primary}`);
  await world.ledger.stop();
  for (const name of LOGICAL_SLOTS)
    if (!before.logicalSlots?.some(slot => slot.name === name && slot[promise])) await world.resynchronize(name);
  return difference;
}

async function performOperation(
  world: World,
  { operation, choice }: Step,
  before: StatusDocument,
): Promise<Difference> {
  const { cluster } = world;
  const command = async (...args: string[]): Promise<void> => expectSuccess(await cluster.command(...args));
  const choose = <T>(items: readonly T[]): T => items[choice % items.length]!;
  const primary = primaryOf(before);
  const replica = choose(before.members.filter(({ role }) => role === 'replica'));
  const snapshot = choose(world.snapshots);
  switch (operation) {
    case 'switchover': {
      await command('switchover', '--yes', '--to', replica.id);
      const { primary: now } = await cluster.status();
      return now === replica.id ? null : `the primary is ${now} after a switchover to ${replica.id}`;
    }
    case 'kill-primary':
      return await killAndAwaitSuccessor(world, primary, 'postmasterPid');
    case 'kill-primary-ahead': {
      const walsenders = await suspendReplication(world, before);
      const replaced = killAndAwaitSuccessor(world, primary, 'postmasterPid');
      for (const pid of walsenders) sendSignal(pid, 'SIGKILL');
      return await replaced;
    }
    case 'freeze-primary-ahead': {
      const children = await selectColumn<number>(world.primaryPool(before), 'select pid from pg_stat_activity');
      await suspendReplication(world, before);
      for (const pid of [primary.postmasterPid!, ...children]) sendSignal(pid, 'SIGSTOP');
      await cluster.waitForStatus('another primary', now => now.primary !== null && now.primary !== primary.id);
      return null;
    }
    case 'kill-replica':
      return await killAndAwaitSuccessor(world, replica, 'postmasterPid');
    case 'kill-agent':
      return await killAndAwaitSuccessor(world, choose(before.members), 'agentPid');
    case 'kill-supervisor': {
      process.kill(before.supervisorPid, 'SIGKILL');
      const children = [before.router.pid, ...before.members.map(({ agentPid }) => agentPid)];
      await until('the exit of its children', () => children.every(pid => !sendSignal(pid!, 0)));
      await command('up', '--detach');
      return null;
    }
    case 'restart-replica':
      await command('cluster', 'restart', replica.id, '--yes');
      return null;
    case 'restart-all':
      await command('cluster', 'restart', '--all', '--yes');
      return null;
    case 'add-replica':
      await command('replica', 'add');
      world.replicas++;
      return null;
    case 'remove-replica':
      await command('replica', 'remove', replica.id, '--yes');
      world.replicas--;
      return null;
    case 'down-up':
      await command('down');
      await command('up', '--detach');
      return null;
    case 'restore':
      await world.ledger.stop();
      await command('restore', '--yes', '--to', snapshot.time);
      return await continueAfterRestore(world, snapshot);
    case 'restore-late-agent':
      await command('down');
      await world.ledger.stop();
      await command('restore', '--yes', '--to', snapshot.time);
      await startWithLateAgent(world, primary.id);
      return await continueAfterRestore(world, snapshot);
    case 'fork':
      return await checkAndDeleteCopy(world, await fork(world, snapshot), snapshot);
    default:
      return operation satisfies never;
  }
}

/** Returns false if the process does not exist. */
function sendSignal(pid: number, signal: NodeJS.Signals | 0): boolean {
  try {
    return process.kill(pid, signal);
  } catch {
    return false;
  }
}

async function killAndAwaitSuccessor(
  { cluster }: World,
  member: StatusDocument['members'][number],
  key: 'postmasterPid' | 'agentPid',
): Promise<null> {
  process.kill(member[key]!, 'SIGKILL');
  await cluster.waitForStatus(`a new ${key} of ${member.id}`, ({ members }) =>
    members.some(now => now.id === member.id && now[key] !== null && now[key] !== member[key]),
  );
  return null;
}

/** Suspends the replicas' walsenders, and lets the writers go on for a moment. Returns the walsenders' PIDs. */
async function suspendReplication(world: World, status: StatusDocument): Promise<number[]> {
  const sql = `select pid from pg_stat_replication where sync_state = 'quorum'`;
  const walsenders = await selectColumn<number>(world.primaryPool(status), sql);
  for (const pid of walsenders) sendSignal(pid, 'SIGSTOP');
  const { lastId } = world.inbound;
  await until('more rows on the publisher', () => world.inbound.lastId > lastId + ROWS_AHEAD);
  return walsenders;
}

/** Starts the cluster, and suspends the agent of `member` until the other members have acted or raised an alarm. */
async function startWithLateAgent({ cluster }: World, member: string): Promise<void> {
  const pattern = new RegExp(`agent of ${member} started \\(process (\\d+)`, 'g');
  // The event log names the process before the HTTP API answers.
  const findAgentPid = (): number =>
    Number([...readFileSync(join(cluster.data, 'events.jsonl'), 'utf8').matchAll(pattern)].at(-1)?.[1]);
  const previousPid = findAgentPid();
  const starting = cluster.command('up', '--detach');
  const pid = await until('the start of the agent', () => (findAgentPid() === previousPid ? null : findAgentPid()));
  sendSignal(pid, 'SIGSTOP');
  await cluster
    .waitForStatus('a primary or an alarm', ({ primary, alarms }) => primary !== null || alarms.length > 0)
    .finally(() => sendSignal(pid, 'SIGCONT'));
  const { primary } = await cluster.status();
  const outcome = await starting;
  if (primary !== null && primary !== member)
    throw new Error(`${primary} became the primary without the restored data`);
  expectSuccess(outcome);
}

/** Compares the restored cluster with the snapshot, and sets up logical replication again in both directions. */
async function continueAfterRestore(world: World, snapshot: Snapshot): Promise<Difference> {
  const primary = world.primaryPool(await world.cluster.waitUntilHealthy());
  const difference = await compareRestoredData('the restored cluster', primary, snapshot);
  world.ledger.reset(snapshot.ledger);
  // Two servers that create subscriptions to each other at the same time would wait for each other's transaction.
  await world.subscribeToOutside();
  for (const slot of LOGICAL_SLOTS) await world.resynchronize(slot);
  rmSync(join(world.cluster.data, 'kept'), { recursive: true });
  return difference;
}

/** Starts a fork, and returns the port of its router. */
async function fork({ cluster, copy }: World, { time }: Snapshot): Promise<number> {
  const args = [cluster.bin, 'fork', '--json', '--data', cluster.data, '--at', time, '--into', copy.data];
  const env = { UNDERSTUDY_MEMBER_PORT: String(copy.memberPort) };
  for (let attempt = 1; ; attempt++) {
    const outcome = await run(process.execPath, args, { cwd: cluster.parent, env });
    // `fork` chooses its ports itself, so the forks of two runs on one machine can choose the same.
    if (outcome.stderr.includes('port-taken') && attempt < MAX_FORK_ATTEMPTS) continue;
    expectSuccess(outcome);
    return Number(new URL((JSON.parse(outcome.stdout) as StatusDocument).endpoints.router).port);
  }
}
