// Supplies WAL segments to PostgreSQL during a recovery. The feeder downloads the segments into a spool directory. A
// small shell script, run as `restore_command`, moves each segment from the spool directory to the path that PostgreSQL
// requests.

import { randomBytes } from 'node:crypto';
import { join } from 'node:path';
import type { RecoverySegment } from '@understudy/core/archive';
import { type Lsn } from '@understudy/core/cluster';
import { clearTablespaceLocations } from '@understudy/core/wal';
import { chownToAccount, exists, makePrivateDirectory, type OsAccount } from '@understudy/os';
import { readdir, rename, rm, writeFile } from '@understudy/os/fs';
import type { Archive } from './archive.ts';
import { ArchiveError } from './storage/storage.ts';
import { abortableSleep } from './wal-session.ts';

/** Number of segments that are fetched before PostgreSQL requests them. */
const PREFETCH_SEGMENTS = 16;
const CONCURRENT_FETCHES = 4;
const POLL_MS = 10;
const HEARTBEAT_MS = 10_000;
const DIRECTORY_PREFIX = 'wal-to-replay-';

/**
 * The `restore_command` script. It waits until the requested segment has been downloaded, and moves the segment into
 * place. On failure it has two exit codes:
 *
 * - 1, which PostgreSQL treats as "not in the archive". Used if the segment is not in the recovery plan, or was already
 *   delivered (PostgreSQL then finds the segment in pg_wal).
 *   Also used if a fetch has failed, because PostgreSQL reads ahead of its target. If it needed that segment,
 *   it misses the target or `assertAllReplayed` fails.
 * - 255, which makes PostgreSQL abort the recovery, like any code above 128. Used if a file cannot be moved (as on a
 *   full disk), or if the feeder is gone for five minutes.
 */
const RESTORE_SCRIPT = `#!/bin/sh
dir=\${0%/*}
grep -qxF "$1" "$dir/names" || exit 1
[ -e "$dir/taken/$1" ] && exit 1
tries=0
until [ -e "$dir/ready/$1" ]; do
  [ -e "$dir/$1.failed" ] && exit 1
  [ -e "$dir/alive" ] && rm -f "$dir/alive" && tries=0
  tries=$((tries + 1))
  [ "$tries" -gt 6000 ] && exit 255
  sleep 0.05
done
mv "$dir/ready/$1" "$2" && : > "$dir/taken/$1" || exit 255
`;

/** Fetches WAL from an archive while PostgreSQL replays it, staying only a few segments ahead. */
export class RecoveryWalFeeder {
  readonly #archive: Archive;
  readonly #segments: readonly RecoverySegment[];
  readonly #parentDirectory: string;
  /**
   * Each recovery has its own spool directory. A PostgreSQL process left over from an earlier, killed recovery may
   * still be waiting for a segment, and would steal that segment if the directory were shared.
   */
  readonly #spoolDirectory: string;
  readonly #account: OsAccount | null;

  /** @param parentDirectory Directory in which segments are spooled until they are replayed. */
  constructor(
    archive: Archive,
    segments: readonly RecoverySegment[],
    parentDirectory: string,
    account: OsAccount | null,
  ) {
    this.#archive = archive;
    this.#segments = segments;
    this.#parentDirectory = parentDirectory;
    this.#spoolDirectory = join(parentDirectory, `${DIRECTORY_PREFIX}${randomBytes(4).toString('hex')}`);
    this.#account = account;
  }

  /**
   * The value for `restore_command`. In the script's path, percent signs are escaped for PostgreSQL, and quotes are
   * escaped for the shell.
   */
  get restoreCommand(): string {
    const script = join(this.#spoolDirectory, 'fetch').replaceAll('%', '%%').replaceAll("'", String.raw`'\''`);
    return `sh '${script}' "%f" "%p"`;
  }

  /**
   * Feeds segments while `recover` runs. If the recovery fails because a fetch failed, throws the fetch's error instead
   * of the recovery's. `checkpointLsn` is the location of the backup's checkpoint record.
   */
  async feedDuring<T>(checkpointLsn: Lsn, recover: () => Promise<T>): Promise<T> {
    const stopFeeding = new AbortController();
    await this.#prepare();
    let failure: unknown = null;
    // A failed fetch does not end the recovery, which may reach its target before that segment.
    const feeding = this.#feed(checkpointLsn, stopFeeding.signal, async ({ name }, error) => {
      if (stopFeeding.signal.aborted) return;
      failure ??= error;
      await writeFile(join(this.#spoolDirectory, `${name}.failed`), '').catch(() => clearInterval(timer));
    });
    // A download has its own timeout, so the script waits for as long as this process lives.
    let heartbeat = Promise.resolve();
    const timer = setInterval(() => {
      heartbeat = this.#writeSpoolFile('alive', '').catch(() => undefined);
    }, HEARTBEAT_MS);
    try {
      return await recover();
    } catch (error) {
      throw failure ?? error;
    } finally {
      stopFeeding.abort();
      clearInterval(timer);
      await Promise.all([feeding, heartbeat]);
      await rm(this.#spoolDirectory, { recursive: true, force: true });
    }
  }

  /**
   * Throws `archive-damaged` unless PostgreSQL requested every segment. Call this inside `feedDuring`, after a recovery
   * to the end of the WAL. PostgreSQL treats any unreadable record as the end of the WAL and opens the database at that
   * point, so damaged WAL would otherwise go unnoticed.
   */
  async assertAllReplayed(): Promise<void> {
    const taken = new Set(await readdir(join(this.#spoolDirectory, 'taken')));
    const firstUnusedIndex = this.#segments.findIndex(({ name }) => !taken.has(name));
    if (firstUnusedIndex === -1) return;
    const lastReplayedName = this.#segments[firstUnusedIndex - 1]?.name ?? 'the base backup';
    throw new ArchiveError(
      'archive-damaged',
      `PostgreSQL cannot read past ${lastReplayedName}, but the archive has WAL up to ${this.#segments.at(-1)!.name}`,
    );
  }

  async #prepare(): Promise<void> {
    const leftovers = (await readdir(this.#parentDirectory)).filter(name => name.startsWith(DIRECTORY_PREFIX));
    for (const name of leftovers) await rm(join(this.#parentDirectory, name), { recursive: true, force: true });
    await makePrivateDirectory(this.#account, this.#spoolDirectory);
    for (const name of ['ready', 'taken']) await makePrivateDirectory(this.#account, join(this.#spoolDirectory, name));
    await this.#writeSpoolFile('names', this.#segments.map(({ name }) => `${name}\n`).join(''));
    await this.#writeSpoolFile('fetch', RESTORE_SCRIPT);
  }

  async #feed(
    checkpointLsn: Lsn,
    signal: AbortSignal,
    onFailure: (segment: RecoverySegment, error: unknown) => Promise<void>,
  ): Promise<void> {
    // PostgreSQL reads the checkpoint record before it goes back to the start of that checkpoint, which may be many
    // segments earlier. The record may continue in the next segment.
    const checkpointIndex = this.#segments.findLastIndex(({ startLsn }) => startLsn <= checkpointLsn);
    const readFirst = [checkpointIndex, checkpointIndex + 1].filter(i => i in this.#segments);
    const order = new Set([...readFirst, ...this.#segments.keys()]).values();
    const worker = async (): Promise<void> => {
      for (const i of order) {
        const segment = this.#segments[i]!;
        try {
          if (!readFirst.includes(i)) await this.#waitForRoom(i, signal);
          signal.throwIfAborted();
          await this.#fetchSegmentAt(i, segment);
        } catch (error) {
          return await onFailure(segment, error);
        }
      }
    };
    await Promise.all(Array.from({ length: CONCURRENT_FETCHES }, worker));
  }

  async #waitForRoom(i: number, signal: AbortSignal): Promise<void> {
    // Wait until PostgreSQL has taken the segment that is `PREFETCH_SEGMENTS` places before this one. A limit on the
    // number of spooled files could deadlock instead: later segments could fill the spool while PostgreSQL waits for an
    // earlier one.
    const earlier = this.#segments[i - PREFETCH_SEGMENTS];
    if (earlier)
      while (!(await exists(join(this.#spoolDirectory, 'taken', earlier.name)))) await abortableSleep(POLL_MS, signal);
  }

  async #fetchSegmentAt(i: number, segment: RecoverySegment): Promise<void> {
    const rewritten = await clearTablespaceLocations(
      await this.#archive.readSegment(segment),
      () => this.#readSegmentAt(i - 1),
      () => this.#readSegmentAt(i + 1),
    );
    const tempName = `${segment.name}.coming`;
    await this.#writeSpoolFile(tempName, rewritten);
    await rename(join(this.#spoolDirectory, tempName), join(this.#spoolDirectory, 'ready', segment.name));
  }

  async #readSegmentAt(i: number): Promise<Buffer | null> {
    const segment = this.#segments[i];
    return segment === undefined ? null : await this.#archive.readSegment(segment);
  }

  async #writeSpoolFile(name: string, content: string | Uint8Array): Promise<void> {
    const path = join(this.#spoolDirectory, name);
    await writeFile(path, content, { mode: 0o600 });
    await chownToAccount(this.#account, path);
  }
}
