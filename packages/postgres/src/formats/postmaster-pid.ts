// Reads postmaster.pid.

import { join } from 'node:path';
import { nullIfMissing } from '@understudy/os';
import { readFile } from '@understudy/os/fs';

/** The contents of postmaster.pid (see pidfile.h in PostgreSQL). */
export interface PostmasterPidFile {
  readonly pid: number;
  /** Empty until the postmaster has written it. */
  readonly dataDirectory: string;
  readonly port: number | null;
  /** The first Unix socket directory. */
  readonly socketDirectory: string | null;
  /**
   * `starting`, `stopping`, `ready`, or `standby` (running but not accepting connections). Null until the postmaster
   * has written it.
   */
  readonly status: string | null;
}

export function parsePostmasterPidFile(text: string): PostmasterPidFile | null {
  const lines = text.split('\n');
  const pid = Number(lines[0]);
  if (!Number.isInteger(pid) || pid <= 0) return null;
  const port = Number(lines[3]);
  return {
    pid,
    dataDirectory: lines[1] ?? '',
    port: Number.isInteger(port) && port > 0 ? port : null,
    socketDirectory: lines[4]?.trim() || null,
    status: lines[7]?.trim() || null,
  };
}

/** Returns null if the file does not exist, or if PostgreSQL has not written the PID into it yet. */
export async function readPostmasterPidFile(dataDirectory: string): Promise<PostmasterPidFile | null> {
  const text = await readFile(join(dataDirectory, 'postmaster.pid'), 'utf8').catch(nullIfMissing);
  return text === null ? null : parsePostmasterPidFile(text);
}
