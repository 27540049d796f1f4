// Checks that PostgreSQL will keep running after the Understudy service has exited. The check precedes a release, in
// which Understudy stops managing the server and leaves it running.

import { execFile } from 'node:child_process';
import { readFile } from 'node:fs/promises';
import { promisify } from 'node:util';
import { PostgresError } from '../../postgres/index.ts';

/** The values of systemd's KillMode that leave the other processes of a service running when its main process exits. */
const SAFE_KILL_MODES: ReadonlySet<string> = new Set(['process', 'none']);

/** Returns the systemd service named in the contents of /proc/PID/cgroup, or null if the process belongs to none. */
export function parseSystemdService(cgroup: string): string | null {
  const path = cgroup.split('\n').find(line => line.startsWith('0::') || line.includes(':name=systemd:'));
  // A process started from a desktop terminal runs in a scope unit below user@UID.service. That service does not stop
  // when this process exits, so it is ignored.
  if (path?.endsWith('.scope')) return null;
  return /\/([^/]+\.service)(\/|$)/.exec(path ?? '')?.[1] ?? null;
}

/**
 * Checks that PostgreSQL would not be killed when this service exits. That would happen if systemd kills all processes
 * of the service's unit, or if the service is the first process of a container. A server that runs in a different
 * systemd unit passes the check.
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
