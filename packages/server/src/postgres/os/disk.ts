// Checks that the disk under a data directory has free space and completes writes, without ever blocking the agent.

import { closeSync, constants, fstatSync, ftruncateSync, openSync, rmSync } from 'node:fs';
import { open, statfs } from 'node:fs/promises';
import { join } from 'node:path';
import type { OsAccount } from './account.ts';
import { chownToAccount } from './account.ts';
import { errnoOf } from './errors.ts';
import { monotonicMs, raceTimeout } from './wait.ts';

/** The result of a test write and fsync on the disk of a data directory. */
export type DiskProbeResult =
  | { readonly kind: 'healthy'; readonly freeBytes: number; readonly fsyncMs: number }
  | { readonly kind: 'full'; readonly freeBytes: number }
  /** The write or the fsync failed with `errno`. */
  | { readonly kind: 'failed'; readonly errno: string }
  /** The current probe has been running for this long. */
  | { readonly kind: 'hanging'; readonly durationMs: number };

/** The file that the probe writes. It also reserves some disk space; see freeReservedSpace. */
const PROBE_FILE = 'understudy.probe';
/**
 * The flags for opening the probe file. This process may be root while another account owns the directory. The flags
 * keep that account from redirecting the write with a symbolic link, or blocking the write with a FIFO.
 */
const PROBE_FLAGS =
  constants.O_WRONLY | constants.O_CREAT | constants.O_TRUNC | constants.O_NOFOLLOW | constants.O_NONBLOCK;
const PROBE_BYTES = 8192;
/** The disk space that one of Understudy's small files takes. */
const BLOCK_BYTES = 4096;
/**
 * With less free space than one WAL segment, the disk counts as full even if a small write succeeds, because PostgreSQL
 * would crash when it creates the next segment.
 */
const MIN_FREE_BYTES = 16 * 1024 ** 2;

/**
 * Probes the disk under a data directory. At most one probe runs at a time, because on a hung disk each probe would
 * occupy one of Node's few file system threads forever. A call made while a probe is running waits for that probe's
 * result.
 */
export class DiskProbe {
  readonly #directory: string;
  /** The location of pg_wal, whose free space is checked too, because it may be on a separate disk. */
  readonly #walDirectory: string;
  readonly #account: OsAccount | null;
  #pendingProbe: { readonly probeStartedAtMs: number; readonly report: Promise<DiskProbeResult> } | null = null;

  constructor(directory: string, walDirectory: string, account: OsAccount | null) {
    this.#directory = directory;
    this.#walDirectory = walDirectory;
    this.#account = account;
  }

  /** Returns within `timeoutMs`, even if the disk hangs. */
  async probe(timeoutMs: number): Promise<DiskProbeResult> {
    this.#pendingProbe ??= this.#startProbe();
    const { report, probeStartedAtMs } = this.#pendingProbe;
    return (
      (await raceTimeout(report, timeoutMs)) ?? {
        kind: 'hanging',
        durationMs: Math.round(monotonicMs() - probeStartedAtMs),
      }
    );
  }

  /**
   * Frees one block of the probe file, or deletes the file if it cannot be shortened. A failover can then still write
   * its small files on a full disk: understudy.conf, and the member's election vote in promise.json. The next
   * successful probe restores the file.
   */
  freeReservedSpace(): void {
    const path = join(this.#directory, PROBE_FILE);
    if (!truncateOneBlock(path)) rmSync(path, { force: true });
  }

  #startProbe(): { probeStartedAtMs: number; report: Promise<DiskProbeResult> } {
    const report = checkFreeSpaceAndTestWrite(this.#directory, this.#walDirectory, this.#account).finally(() => {
      this.#pendingProbe = null;
    });
    return { probeStartedAtMs: monotonicMs(), report };
  }
}

/**
 * Shortens a file by one block. Returns false if it is missing, is not larger than one block, or cannot be opened
 * safely.
 */
function truncateOneBlock(path: string): boolean {
  let file: number;
  try {
    // Check and truncate through one file descriptor, because the directory's owner could replace the file with a
    // symbolic link at any moment.
    file = openSync(path, constants.O_WRONLY | constants.O_NOFOLLOW | constants.O_NONBLOCK);
  } catch {
    return false;
  }
  try {
    const { size } = fstatSync(file);
    if (size > BLOCK_BYTES) ftruncateSync(file, size - BLOCK_BYTES);
    return size > BLOCK_BYTES;
  } finally {
    closeSync(file);
  }
}

/** Returns the total size of the file system that contains `path`. */
export async function getDiskSizeBytes(path: string): Promise<number> {
  const { blocks, bsize } = await statfs(path);
  return blocks * bsize;
}

/** True if the error means that the disk or the quota is full. */
export function isDiskFullError(error: unknown): boolean {
  const errno = errnoOf(error);
  return errno === 'ENOSPC' || errno === 'EDQUOT';
}

/** Returns the bytes available to an unprivileged account on the file system that contains `path`. */
async function freeBytesAt(path: string): Promise<number> {
  const { bavail, bsize } = await statfs(path);
  return bavail * bsize;
}

async function checkFreeSpaceAndTestWrite(
  directory: string,
  walDirectory: string,
  account: OsAccount | null,
): Promise<DiskProbeResult> {
  const startedAtMs = monotonicMs();
  try {
    const freeBytes = Math.min(
      await freeBytesAt(directory),
      await freeBytesAt(walDirectory).catch(() => Number.POSITIVE_INFINITY),
    );
    // Do not rely on the test write to fail. A process that runs as root can still use the blocks that the file system
    // reserves for root, but PostgreSQL cannot.
    if (freeBytes < MIN_FREE_BYTES) return { kind: 'full', freeBytes };
    const path = join(directory, PROBE_FILE);
    const file = await open(path, PROBE_FLAGS, 0o600);
    try {
      await file.writeFile(Buffer.alloc(PROBE_BYTES));
      await file.datasync();
    } finally {
      await file.close();
    }
    await chownToAccount(account, path);
    return { kind: 'healthy', freeBytes, fsyncMs: Math.round((monotonicMs() - startedAtMs) * 10) / 10 };
  } catch (error) {
    if (isDiskFullError(error)) return { kind: 'full', freeBytes: 0 };
    return { kind: 'failed', errno: errnoOf(error) ?? String(error) };
  }
}
