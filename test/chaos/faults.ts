// The faults of the chaos test, and the seeded plan that orders them.

import { closeSync, openSync, rmSync, statfsSync, writeSync } from 'node:fs';
import { availableParallelism } from 'node:os';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import type { StatusDocument } from '../../packages/server/src/api/types.ts';
import { primaryOf, type TestCluster } from '../support/cluster.ts';
import { postgresPids, signalAll } from '../support/freeze.ts';
import { run } from '../support/program.ts';
import { untilStatus } from '../support/wait.ts';
import { getJson } from './observer.ts';
import { ServiceCluster } from './service-cluster.ts';
import { withBusyProcesses } from './starve.ts';
import { DETECTION_MS } from './status-checker.ts';

export type ChaosCluster = TestCluster | ServiceCluster;

/** The faults of the short run. */
export const SIMPLE_FAULTS = [
  'kill-postmaster',
  'kill-all-of-primary',
  'stop-all-of-primary',
  'stop-postmaster',
  'kill-agent',
  'stop-agent',
  'kill-agent-and-postgres',
  'kill-replica',
  'kill-primary-and-replica',
  'switchover',
] as const;

/** The faults that need a `ServiceCluster`. */
export const MACHINE_FAULTS = ['freeze-disk', 'power-cut', 'power-cut-of-all', 'kill-etcd', 'stop-etcd'] as const;

export const FAULTS: readonly Fault[] = [...SIMPLE_FAULTS, 'kill-clone', 'fill-disk', 'starve-cpu', ...MACHINE_FAULTS];

/** After these faults every server still works, so the cluster must not react. */
export const HARMLESS_FAULTS: readonly Fault[] = ['starve-cpu', 'kill-etcd', 'stop-etcd'];

/** The other faults are injected alone, because their expected outcome needs an otherwise working cluster. */
const COMBINABLE_FAULTS: ReadonlySet<Fault> = new Set([...SIMPLE_FAULTS, 'kill-clone']);

type MachineFault = (typeof MACHINE_FAULTS)[number];
export type Fault = (typeof SIMPLE_FAULTS)[number] | 'kill-clone' | 'fill-disk' | 'starve-cpu' | MachineFault;

/** How long a process stays stopped. This is longer than the cluster takes to give up on it. */
const STOPPED_MS = 4000;
/** How long a disk, the CPU or etcd fails. A status that goes wrong after two seconds is then still caught. */
const OUTAGE_MS = DETECTION_MS + 3000;
/** Less than the time for which the router holds a statement. */
const FAILOVER_TIMEOUT_MS = 25_000;
const BUSY_PROCESSES_PER_CORE = 15;

/** The faults that are injected at the same moment: usually one, sometimes two. */
export type FaultStep = readonly [Fault] | readonly [Fault, Fault];

/** Yields an endless plan that depends only on the seed. Each round has every fault and some pairs, shuffled. */
export function* planFaults(seed: number, kinds: readonly Fault[], pairs: number): Generator<FaultStep, never> {
  const random = mulberry32(seed);
  const combinable = kinds.filter(fault => COMBINABLE_FAULTS.has(fault));
  const draw = (): Fault => combinable[Math.floor(random() * combinable.length)]!;
  for (;;) {
    const steps = [
      ...kinds.map((fault): FaultStep => [fault]),
      ...Array.from({ length: pairs }, (): FaultStep => [draw(), draw()]),
    ];
    yield* shuffled(steps, random);
  }
}

export function shuffled<T>(items: readonly T[], random: () => number): readonly T[] {
  return items
    .map(item => ({ item, at: random() }))
    .sort((x, y) => x.at - y.at)
    .map(({ item }) => item);
}

/** A small seeded random number generator (mulberry32), which makes runs reproducible. */
export function mulberry32(seed: number): () => number {
  let state = seed >>> 0;
  return () => {
    state = (state + 0x6d2b79f5) >>> 0;
    let t = Math.imul(state ^ (state >>> 15), 1 | state);
    t = (t + Math.imul(t ^ (t >>> 7), 61 | t)) ^ t;
    return ((t ^ (t >>> 14)) >>> 0) / 4_294_967_296;
  };
}

/** Injects the faults. Stopped processes are resumed before this resolves, whatever has happened to the cluster. */
export async function injectFaults(step: FaultStep, cluster: ChaosCluster, status: StatusDocument): Promise<void> {
  await Promise.all(step.map(fault => injectFault(fault, cluster, status, step.length === 1)));
}

/** Returns the replica that a fault of a replica hits. */
export function targetReplica({ members }: StatusDocument): StatusDocument['members'][number] {
  return members.find(m => m.role === 'replica')!;
}

async function injectFault(
  fault: Fault,
  cluster: ChaosCluster,
  status: StatusDocument,
  isAlone: boolean,
): Promise<void> {
  const primary = primaryOf(status);
  const replica = targetReplica(status);
  switch (fault) {
    case 'kill-postmaster':
      return signalAll([primary.postmasterPid!], 'SIGKILL');
    case 'kill-all-of-primary':
      return signalAll(await postgresPids(cluster, primary.id), 'SIGKILL');
    case 'stop-all-of-primary':
      return stopTemporarily(await postgresPids(cluster, primary.id));
    case 'stop-postmaster':
      return stopTemporarily([primary.postmasterPid!]);
    case 'kill-agent':
      return signalAll([primary.agentPid!], 'SIGKILL');
    case 'stop-agent':
      return stopTemporarily([primary.agentPid!]);
    case 'kill-agent-and-postgres':
      return signalAll([primary.agentPid!, ...(await postgresPids(cluster, primary.id))], 'SIGKILL');
    case 'kill-replica':
      return signalAll([replica.postmasterPid!], 'SIGKILL');
    case 'kill-primary-and-replica':
      return signalAll([primary.postmasterPid!, replica.postmasterPid!], 'SIGKILL');
    case 'kill-clone':
      return killClone(cluster, replica);
    case 'fill-disk':
      return fillDiskTemporarily(cluster.memberDirectory(primary.id));
    case 'switchover': {
      const outcome = await cluster.command('switchover');
      // Combined with another fault, a switchover may be refused, or overtaken by a failover.
      if (outcome.code !== 0 && isAlone) throw new Error(`switchover ended with ${outcome.code}: ${outcome.stderr}`);
      return;
    }
    case 'starve-cpu':
      return withBusyProcesses(BUSY_PROCESSES_PER_CORE * availableParallelism(), cluster.parent, () =>
        sleep(OUTAGE_MS),
      );
    default:
      if (!(cluster instanceof ServiceCluster)) throw new Error(`${fault} needs member services`);
      return injectMachineFault(fault, cluster, status);
  }
}

async function injectMachineFault(fault: MachineFault, cluster: ServiceCluster, status: StatusDocument): Promise<void> {
  const { id } = primaryOf(status);
  const witness = cluster.apis.find(({ member }) => member !== id)!;
  const waitForFailover = (): Promise<unknown> =>
    untilStatus(
      `a failover from ${id}`,
      s => s.verdict !== 'no-primary' && s.primary !== id,
      [() => getJson<StatusDocument>(witness, '/status')],
      FAILOVER_TIMEOUT_MS,
    );
  switch (fault) {
    case 'freeze-disk':
      return cluster.disk(id).whileFrozen(() => Promise.all([waitForFailover(), sleep(OUTAGE_MS)]));
    case 'power-cut':
      return cluster.whilePoweredOff([id], waitForFailover);
    case 'power-cut-of-all':
      return cluster.whilePoweredOff(
        status.members.map(m => m.id),
        () => Promise.resolve(),
      );
    case 'kill-etcd':
      return cluster.withoutEtcd('SIGKILL', () => sleep(OUTAGE_MS));
    case 'stop-etcd':
      return cluster.withoutEtcd('SIGSTOP', () => sleep(OUTAGE_MS));
    default:
      fault satisfies never;
  }
}

/** Deletes a replica's data, and kills its agent in the middle of the resulting clone. */
async function killClone(cluster: ChaosCluster, { id, agentPid }: StatusDocument['members'][number]): Promise<void> {
  signalAll([agentPid!], 'SIGSTOP');
  signalAll(await postgresPids(cluster, id), 'SIGKILL');
  rmSync(join(cluster.memberDirectory(id), 'data'), { recursive: true, force: true });
  signalAll([agentPid!], 'SIGKILL');
  const isCloning = (s: StatusDocument): boolean => s.members.find(m => m.id === id)?.state === 'cloning';
  const found = await cluster.waitForStatus('a copy is being made', isCloning, STOPPED_MS * 4).catch(() => null);
  // Combined with another fault, there may be no member to clone from yet.
  signalAll(
    found?.members.find(m => m.id === id)?.agentPid ? [found.members.find(m => m.id === id)!.agentPid!] : [],
    'SIGKILL',
  );
}

/** Fills the disk completely for a while. */
async function fillDiskTemporarily(directory: string): Promise<void> {
  const filler = join(directory, 'filler');
  // Writing gigabytes would stall the clients in this process. The loop fills only what remains.
  const { bavail, bsize } = statfsSync(directory);
  await run('fallocate', ['--length', String(bavail * bsize - 2 ** 25), filler]);
  const file = openSync(filler, 'a');
  for (let chunk = Buffer.alloc(1 << 20); chunk.length > 0;) {
    try {
      writeSync(file, chunk);
    } catch {
      chunk = chunk.subarray(0, chunk.length >> 1);
    }
  }
  closeSync(file);
  await sleep(STOPPED_MS);
  rmSync(filler, { force: true });
}

async function stopTemporarily(pids: readonly number[]): Promise<void> {
  signalAll(pids, 'SIGSTOP');
  await sleep(STOPPED_MS);
  signalAll(pids, 'SIGCONT');
}
