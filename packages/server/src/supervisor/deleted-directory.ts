// Ends a single-machine cluster whose directory was deleted, for example by `git clean`. Its processes would otherwise
// keep their ports, and no command could find them.

import { errnoOf, findProcess, trySignal } from '@understudy/os';
import { readFile, readFileSync, watch } from '@understudy/os/fs';
import { CoalescingWriter } from '@understudy/store/etcd';
import type { StatusDocument } from '../api/types.ts';
import { readLockHolderPid } from '../cluster-dir/lock.ts';
import type { ClusterPaths } from '../cluster-dir/paths.ts';
import { flushLogs } from '../log/background-writer.ts';

/** The file system's notifications are faster, but they are not available everywhere. */
const POLL_INTERVAL_MS = 5000;

/** Resolves when the directory is gone or belongs to a new cluster. Never resolves after `signal` is aborted. */
export function whenDirectoryDeleted(paths: ClusterPaths, signal: AbortSignal): Promise<void> {
  const parseCreationTime = (text: string): unknown => (JSON.parse(text) as { createdAtMs?: number }).createdAtMs;
  return new Promise(resolve => {
    const createdAtMs = parseCreationTime(readFileSync(paths.marker, 'utf8'));
    // One missing file or a read error must not end a cluster, so both the marker and the lock must be lost.
    const hasLostMarker = async (): Promise<boolean> => {
      try {
        return parseCreationTime(await readFile(paths.marker, 'utf8')) !== createdAtMs;
      } catch (error) {
        return errnoOf(error) === 'ENOENT';
      }
    };
    // A read may hang on a stalled disk, so only one runs at a time.
    const checks = new CoalescingWriter<void>(async () => {
      if ((await hasLostMarker()) && (await readLockHolderPid(paths.lock)) !== process.pid && !signal.aborted)
        resolve();
    });
    const check = (): void => void checks.put();
    const timer = setInterval(check, POLL_INTERVAL_MS).unref();
    signal.addEventListener('abort', () => clearInterval(timer), { once: true });
    try {
      watch(paths.root, { persistent: false, signal }, check).on('error', () => undefined);
    } catch {
      // The timer remains.
    }
  });
}

/**
 * Ends the servers and this process, and with it the child processes. A regular stop would write to the directory,
 * which may hold another cluster by now. A server whose PID is not known yet ends itself within a minute, when it
 * misses its postmaster.pid (RecheckDataDirLockFile in miscinit.c).
 */
export async function endClusterProcesses({ members }: StatusDocument, exitCode: number): Promise<never> {
  const servers = await Promise.all(members.map(({ postmasterPid: pid }) => (pid === null ? null : findProcess(pid))));
  // The agents go first, because they would restart their servers.
  for (const { agentPid } of members) if (agentPid !== null) trySignal(agentPid, 'SIGKILL');
  for (const server of servers) if (server?.command === 'postgres') trySignal(server.pid, 'SIGQUIT');
  await flushLogs();
  process.exit(exitCode);
}
