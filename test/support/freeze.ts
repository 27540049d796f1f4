// Sends signals to a member's processes, to simulate crashed or frozen machines.

import { join } from 'node:path';
import { listServerProcesses } from '@understudy/os';
import type { TestCluster } from './cluster.ts';

/** Signals the processes, and ignores any that have already exited, as PostgreSQL's workers may do at any time. */
export function signalAll(pids: readonly number[], name: NodeJS.Signals): void {
  for (const pid of pids) {
    try {
      process.kill(pid, name);
    } catch (error) {
      if ((error as NodeJS.ErrnoException).code !== 'ESRCH') throw error;
    }
  }
}

/**
 * Returns the PIDs of a member's PostgreSQL, the postmaster first. A caller that kills them in order then leaves the
 * postmaster no time to notice a dead child and report it as a crash.
 */
export async function postgresPids(cluster: Pick<TestCluster, 'memberDirectory'>, member: string): Promise<number[]> {
  const found = await listServerProcesses(join(cluster.memberDirectory(member), 'data'));
  const isChild = (parentPid: number): number => Number(found.some(({ pid }) => pid === parentPid));
  return [...found].sort((a, b) => isChild(a.parentPid) - isChild(b.parentPid)).map(({ pid }) => pid);
}

/**
 * Suspends an agent and all its PostgreSQL processes, to simulate a frozen machine. Resolves to a function that resumes
 * them.
 */
export async function freeze(
  cluster: TestCluster,
  { id, agentPid }: { readonly id: string; readonly agentPid: number | null },
): Promise<() => void> {
  const pids = [agentPid!, ...(await postgresPids(cluster, id))];
  signalAll(pids, 'SIGSTOP');
  return () => signalAll(pids, 'SIGCONT');
}
