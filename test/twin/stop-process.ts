import { readFileSync } from 'node:fs';
import { signalAll } from '../support/freeze.ts';
import { until } from '../support/wait.ts';

/** Returns `running`, the number of the current system call, or `-1` outside one. Null if the system does not tell. */
function readSystemCall(pid: number): string | null {
  try {
    const isStopped = /\) T /.test(readFileSync(`/proc/${pid}/stat`, 'utf8'));
    return isStopped ? readFileSync(`/proc/${pid}/syscall`, 'utf8').split(/\s/)[0]! : 'running';
  } catch {
    return null;
  }
}

/** Stops a process of PostgreSQL at a point where it holds no spinlock, so that the rest of its server goes on. */
export async function stopInSystemCall(pid: number): Promise<void> {
  await until('a stop in a system call', async () => {
    signalAll([pid], 'SIGSTOP');
    await until('the stop', () => readSystemCall(pid) !== 'running');
    if (readSystemCall(pid) !== '-1') return true;
    signalAll([pid], 'SIGCONT');
    return false;
  });
}
