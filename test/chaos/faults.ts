// The process and disk faults of the chaos test, and the seeded plan that orders them.

import { closeSync, openSync, rmSync, writeSync } from 'node:fs';
import { join } from 'node:path';
import type { StatusDocument } from '../../packages/server/src/api/types.ts';
import { primaryOf, type TestCluster } from '../support/cluster.ts';
import { postgresPids, signalAll } from '../support/freeze.ts';

export const FAULTS = [
  'kill-postmaster',
  'kill-all-of-primary',
  'stop-all-of-primary',
  'stop-postmaster',
  'kill-agent',
  'stop-agent',
  'kill-agent-and-postgres',
  'kill-replica',
  'kill-primary-and-replica',
  'kill-clone',
  'fill-disk',
  'switchover',
] as const;

export type Fault = (typeof FAULTS)[number];

/** How long a process stays stopped. This is longer than the cluster takes to give up on it. */
const STOPPED_MS = 4000;

/** The faults that are injected at the same moment: usually one, sometimes two. */
export type FaultStep = readonly [Fault] | readonly [Fault, Fault];

/** The faults of the short run. */
export const SIMPLE_FAULTS: readonly Fault[] = FAULTS.filter(fault => fault !== 'kill-clone' && fault !== 'fill-disk');

/**
 * Yields an endless plan that depends only on the seed. Each round has every fault once plus some pairs, shuffled. A
 * full disk is never combined with another fault, because a member without space cannot recover until the space is
 * back.
 */
export function* planFaults(seed: number, kinds: readonly Fault[], pairs: number): Generator<FaultStep, never> {
  const random = mulberry32(seed);
  const combinable = kinds.filter(fault => fault !== 'fill-disk');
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
export async function injectFaults(step: FaultStep, cluster: TestCluster, status: StatusDocument): Promise<void> {
  await Promise.all(step.map(fault => injectFault(fault, cluster, status, step.length === 1)));
}

async function injectFault(
  fault: Fault,
  cluster: TestCluster,
  status: StatusDocument,
  isAlone: boolean,
): Promise<void> {
  const primary = primaryOf(status);
  const replica = status.members.find(m => m.role === 'replica')!;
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
      return fillDiskTemporarily(memberDirectory(cluster, primary.id));
    case 'switchover': {
      const outcome = await cluster.command('switchover');
      // Combined with another fault, a switchover may be refused, or overtaken by a failover.
      if (outcome.code !== 0 && isAlone) throw new Error(`switchover ended with ${outcome.code}: ${outcome.stderr}`);
      return;
    }
    default:
      fault satisfies never;
  }
}

/** Deletes a replica's data, and kills its agent in the middle of the resulting clone. */
async function killClone(cluster: TestCluster, { id, agentPid }: StatusDocument['members'][number]): Promise<void> {
  signalAll([agentPid!], 'SIGSTOP');
  signalAll(await postgresPids(cluster, id), 'SIGKILL');
  rmSync(join(memberDirectory(cluster, id), 'data'), { recursive: true, force: true });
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
  const file = openSync(filler, 'w');
  for (let chunk = Buffer.alloc(1 << 20); chunk.length > 0; ) {
    try {
      writeSync(file, chunk);
    } catch {
      chunk = chunk.subarray(0, chunk.length >> 1);
    }
  }
  closeSync(file);
  await new Promise(resolve => setTimeout(resolve, STOPPED_MS));
  rmSync(filler, { force: true });
}

function memberDirectory(cluster: TestCluster, member: string): string {
  return join(cluster.data, 'members', member);
}

async function stopTemporarily(pids: readonly number[]): Promise<void> {
  signalAll(pids, 'SIGSTOP');
  await new Promise(resolve => setTimeout(resolve, STOPPED_MS));
  signalAll(pids, 'SIGCONT');
}
