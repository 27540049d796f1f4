// Finds the processes and shared memory segments that a test run has left behind. Linux only: without /proc, nothing
// is found.

import { spawnSync } from 'node:child_process';
import { existsSync, readdirSync, readFileSync, readlinkSync, rmSync } from 'node:fs';

/** sizeof(PGShmemHeader). PostgreSQL keeps only this header in System V memory (src/backend/port/sysv_shmem.c). */
const HEADER_BYTES = '56';
/** PG_DYNSHMEM_CONTROL_MAGIC (src/backend/storage/ipc/dsm.c). */
const CONTROL_MAGIC = 0x9a503d32;

export interface RunningProcess {
  readonly pid: number;
  readonly command: string;
}

/**
 * Returns the processes whose working directory or PATH lies in `directory`. Everything that a test starts inherits
 * its PATH. PostgreSQL overwrites its environment with the process title, but works in its data directory.
 */
export function findProcessesUsing(directory: string): RunningProcess[] {
  return listPids()
    .filter(
      pid =>
        orEmpty(() => readlinkSync(`/proc/${pid}/cwd`)).startsWith(directory) ||
        readProc(pid, 'environ').includes(`${directory}/path-`),
    )
    .map(pid => ({ pid: Number(pid), command: readProc(pid, 'cmdline').replaceAll('\0', ' ').trim() }));
}

/**
 * Returns a function that removes the segments which servers have created since this call and no longer use.
 *
 * A killed server leaves its segments for its next start to remove, and in a test that start often never comes. Linux
 * allows 4,096 System V segments, so after a few runs no server would start.
 */
export function trackSharedMemory(): () => void {
  const before = new Set([...listOrphanedSystemV(), ...listPosix()]);
  return () => {
    const ids = listOrphanedSystemV().filter(id => !before.has(id));
    if (ids.length > 0)
      spawnSync(
        'ipcrm',
        ids.flatMap(id => ['-m', id]),
      );
    for (const path of listOrphanedPosix()) if (!before.has(path)) orEmpty(() => String(rmSync(path)));
  };
}

function listOrphanedSystemV(): string[] {
  return orEmpty(() => readFileSync('/proc/sysvipc/shm', 'utf8'))
    .split('\n')
    .map(line => line.trim().split(/\s+/))
    .filter(
      ([, , , bytes, creator, , attached]) =>
        bytes === HEADER_BYTES && attached === '0' && readProc(creator!, 'cmdline') === '',
    )
    .map(([, id]) => id!);
}

function listPosix(): string[] {
  const names = existsSync('/dev/shm') ? readdirSync('/dev/shm') : [];
  return names.filter(name => /^PostgreSQL\.\d+$/.test(name)).map(name => `/dev/shm/${name}`);
}

/** A running server maps its control segment, which lists the handles of its other segments, mapped or not. */
function listOrphanedPosix(): string[] {
  // The segments are listed first. Otherwise those of a server that starts during the scan would seem unmapped.
  const segments = listPosix();
  const mapped = new Set(listPids().flatMap(pid => readProc(pid, 'maps').match(/\/dev\/shm\/PostgreSQL\.\d+/g) ?? []));
  const controls = [...mapped]
    .map(path =>
      Buffer.from(
        orEmpty(() => readFileSync(path, 'latin1')),
        'latin1',
      ),
    )
    .filter(bytes => bytes.length >= 4 && bytes.readUInt32LE(0) === CONTROL_MAGIC);
  return segments.filter(path => {
    const handle = Buffer.alloc(4);
    handle.writeUInt32LE(Number(path.split('.')[1]));
    return !mapped.has(path) && !controls.some(control => control.includes(handle));
  });
}

const listPids = (): string[] => (existsSync('/proc') ? readdirSync('/proc').filter(name => /^\d+$/.test(name)) : []);

const readProc = (pid: string, file: string): string => orEmpty(() => readFileSync(`/proc/${pid}/${file}`, 'latin1'));

/** A process may exit at any time, and the files of another user's processes are not readable. */
function orEmpty(read: () => string): string {
  try {
    return read();
  } catch {
    return '';
  }
}
