// Checks that PostgreSQL will keep running after the Understudy service has exited. The check runs before a release,
// the operation in which Understudy stops managing the server and leaves PostgreSQL running.

import { execFile } from 'node:child_process';
import { promisify } from 'node:util';
import { PostgresError } from '@understudy/core/cluster';
import { readFile } from '@understudy/os/fs';

/** The values of systemd's KillMode that leave the other processes of a service running when its main process exits. */
const SAFE_KILL_MODES: ReadonlySet<string> = new Set(['process', 'none']);

/** Returns the systemd service named in the contents of /proc/PID/cgroup, or null if the process belongs to none. */
export function parseSystemdService(cgroup: string): string | null {
  const path = cgroup.split('\n').find(line => line.startsWith('0::') || line.includes(':name=systemd:'));
  // A process started from a desktop terminal runs in a scope unit below user@UID.service. That service does not stop
  // when the process exits, so treat the process as belonging to no service.
  if (path?.endsWith('.scope')) return null;
  return /\/([^/]+\.service)(\/|$)/.exec(path ?? '')?.[1] ?? null;
}

/**
 * Checks that PostgreSQL would not be killed when the Understudy service exits. PostgreSQL would be killed in two
 * cases:
 *
 * 1. It runs in the same systemd unit as Understudy, and systemd kills all processes of that unit.
 * 2. The Understudy service, which is the parent of this agent process, is the first process (PID 1) of a container.
 *
 * @throws `release-failed`
 */
export async function assertServerOutlivesAgent(pid: number | null): Promise<void> {
  if (pid === null || process.platform !== 'linux') return;
  if (process.ppid === 1)
    throw new PostgresError(
      'release-failed',
      'this service is the first process of a container: PostgreSQL would end with it',
    );
  const [serverService, agentService] = await Promise.all(
    [pid, 'self'].map(processId => readFile(`/proc/${processId}/cgroup`, 'utf8').then(parseSystemdService, () => null)),
  );
  if (serverService == null || serverService !== agentService) return;
  const mode = await promisify(execFile)('systemctl', ['show', '--property=KillMode', '--value', serverService]).then(
    ({ stdout }) => stdout.trim(),
    () => 'unknown',
  );
  if (!SAFE_KILL_MODES.has(mode))
    throw new PostgresError(
      'release-failed',
      `systemd would kill PostgreSQL with ${serverService} (KillMode=${mode}): set KillMode=process, and systemctl daemon-reload`,
    );
}
