import { spawnSync } from 'node:child_process';
import { existsSync, readFileSync } from 'node:fs';

const SEGMENTS = '/proc/sysvipc/shm';
/** sizeof(PGShmemHeader): all that PostgreSQL keeps in System V memory. */
const HEADER_BYTES = '56';

/** A server that is killed leaves its segment for its next start, which never comes in a test. Linux has 4,096: after a few runs no server would start. */
export default function removeOrphansAfterwards(): () => void {
  const before = new Set(segments().map(([, id]) => id));
  return () => {
    const orphans = segments().filter(
      ([, id, , bytes, creator, , attached]) =>
        !before.has(id) && bytes === HEADER_BYTES && attached === '0' && !existsSync(`/proc/${creator}`),
    );
    if (orphans.length > 0)
      spawnSync(
        'ipcrm',
        orphans.flatMap(([, id]) => ['-m', id!]),
      );
  };
}

const segments = (): string[][] =>
  existsSync(SEGMENTS)
    ? readFileSync(SEGMENTS, 'utf8')
        .split('\n')
        .map(line => line.trim().split(/\s+/))
    : [];
