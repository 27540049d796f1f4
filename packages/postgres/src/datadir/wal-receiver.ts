// Receives WAL into the pg_wal of a copy while its base backup runs, as `pg_basebackup -X stream` does.

import { join } from 'node:path';
import type { Lsn } from '@understudy/core/cluster';
import { timelineHistoryFileName, walSegmentName, walSegmentStart } from '@understudy/core/wal';
import {
  chownToAccount,
  errnoOf,
  freeBuffer,
  makePrivateDirectory,
  monotonicMs,
  type OsAccount,
  sleep,
} from '@understudy/os';
import { writeFile } from '@understudy/os/fs';
import { type Connection, type Endpoint, withConnection } from '../client/connection.ts';
import { streamWal, type WalSink } from '../client/wal-stream.ts';
import { parseTimelineHistory } from '../formats/timeline-files.ts';
import type { BackupStart } from './base-backup.ts';
import type { WalRetention } from './wal-retention.ts';

/** The stream is interrupted while this much WAL waits in memory for the disk. */
const MAX_PENDING_BYTES = 64 * 1024 ** 2;
const RECONNECT_MS = 1000;
const UNDEFINED_FILE = '58P01';

interface WalReceiverOptions {
  readonly source: Endpoint;
  readonly retention: WalRetention;
  /** How long the receiver tries to connect again after it has lost the source. */
  readonly maxInterruptionMs: number;
  readonly account: OsAccount | null;
  readonly walDirectory: string;
  readonly segmentBytes: number;
}

/** Writes each segment without fsync, and then releases it on the source at once. */
export class BackupWalReceiver implements WalSink {
  readonly #options: WalReceiverOptions;
  readonly #stop = new AbortController();
  #timeline = 0;
  #receivedLsn: Lsn = 0n;
  #endLsn: Lsn | null = null;
  /** The segment that contains `#receivedLsn`, or null until its first byte. */
  #segment: Buffer | null = null;
  #pendingBytes = 0;
  /** When the stream failed, unless WAL has arrived since. */
  #failedAtMs: number | null = null;
  #writes: Promise<void> = Promise.resolve();

  constructor(options: WalReceiverOptions) {
    this.#options = options;
  }

  get receivedLsn(): Lsn {
    return this.#receivedLsn;
  }

  get hasCapacity(): boolean {
    return this.#pendingBytes < MAX_PENDING_BYTES;
  }

  /**
   * Resolves when the WAL up to the position of `stopAt` is written. No write is in progress afterwards, also after an
   * error. Throws the errors of `streamWal` and of the file system.
   */
  async run(start: BackupStart, signal: AbortSignal): Promise<void> {
    const { account, walDirectory, retention } = this.#options;
    await retention.renewIfLost();
    for (const path of [walDirectory, join(walDirectory, 'archive_status')]) await makePrivateDirectory(account, path);
    try {
      // A source that is a replica may change its timeline during the backup.
      for (let next = start; ;) next = await this.#receiveTimeline(next, AbortSignal.any([signal, this.#stop.signal]));
    } catch (error) {
      if (!this.#stop.signal.aborted) throw error;
      this.#storeSegment();
    } finally {
      await this.#writes;
    }
  }

  stopAt(endLsn: Lsn): void {
    this.#endLsn = endLsn;
    this.#stopIfComplete();
  }

  write(startLsn: Lsn, data: Buffer): void {
    const { segmentBytes } = this.#options;
    if (this.#stop.signal.aborted) return;
    if (startLsn !== this.#receivedLsn)
      throw new RangeError(`WAL of ${startLsn} came where ${this.#receivedLsn} was due`);
    this.#failedAtMs = null;
    for (let offset = 0; offset < data.length;) {
      this.#segment ??= Buffer.alloc(segmentBytes);
      const filledBytes = Number(this.#receivedLsn % BigInt(segmentBytes));
      const copied = data.copy(this.#segment, filledBytes, offset);
      offset += copied;
      this.#receivedLsn += BigInt(copied);
      if (filledBytes + copied === segmentBytes) this.#storeSegment();
    }
    this.#stopIfComplete();
  }

  #stopIfComplete(): void {
    if (this.#endLsn !== null && this.#receivedLsn >= this.#endLsn) this.#stop.abort();
  }

  /** Returns the start of the next timeline. */
  async #receiveTimeline({ timeline, lsn }: BackupStart, signal: AbortSignal): Promise<BackupStart> {
    const { source, segmentBytes } = this.#options;
    const options = { timeoutMs: null, applicationName: 'understudy_clone', signal };
    this.#storeSegment();
    this.#timeline = timeline;
    this.#receivedLsn = walSegmentStart(lsn, segmentBytes);
    if (timeline > 1) await withConnection(source, options, connection => this.#fetchHistories(connection));
    for (;;) {
      const outcome = await withConnection(source, options, connection =>
        streamWal(connection, { timeline, lsn: this.#receivedLsn }, this, () => undefined),
      ).catch((error: unknown) => this.#waitToReconnect(error, signal));
      if (outcome?.kind === 'timeline-ended') return outcome;
      await this.#writes;
    }
  }

  /** Throws `error` if another attempt cannot help, or if the time for attempts is over. */
  async #waitToReconnect(error: unknown, signal: AbortSignal): Promise<null> {
    this.#failedAtMs ??= monotonicMs();
    const isFinal = signal.aborted || error instanceof RangeError || errnoOf((error as Error).cause) === UNDEFINED_FILE;
    if (isFinal || monotonicMs() - this.#failedAtMs >= this.#options.maxInterruptionMs) throw error;
    await sleep(RECONNECT_MS, signal);
    return null;
  }

  /**
   * The earlier histories are for replicas that will follow the copy from an older timeline. The source may lack them.
   */
  async #fetchHistories(connection: Connection): Promise<void> {
    const fetch = async (timeline: number): Promise<string> => {
      const [rows] = await connection.query(`TIMELINE_HISTORY ${timeline}`);
      const content = rows?.[0]?.['content'] ?? '';
      await this.#writeFile(timelineHistoryFileName(timeline), content);
      await this.#markArchived(timelineHistoryFileName(timeline));
      return content;
    };
    for (const { timeline } of parseTimelineHistory(await fetch(this.#timeline)).filter(end => end.timeline > 1))
      await fetch(timeline).catch((error: unknown) => {
        if (errnoOf(error) !== UNDEFINED_FILE) throw error;
      });
  }

  #storeSegment(): void {
    const [segment, endLsn] = [this.#segment, this.#receivedLsn];
    if (segment === null) return;
    const { segmentBytes, retention } = this.#options;
    const name = walSegmentName(this.#timeline, endLsn - 1n, segmentBytes);
    this.#segment = null;
    this.#pendingBytes += segmentBytes;
    this.#writes = this.#writes.then(async () => {
      await this.#writeFile(name, segment);
      freeBuffer(segment.buffer);
      this.#pendingBytes -= segmentBytes;
      if (walSegmentStart(endLsn, segmentBytes) !== endLsn) return;
      await this.#markArchived(name);
      // The segment itself stays, because a replica asks again for the start of a record that continues in the next.
      await retention.advance(endLsn - 1n);
    });
    this.#writes.catch(() => this.#stop.abort());
  }

  /** Keeps the copy's archive_command from archiving a file of the source again. */
  async #markArchived(name: string): Promise<void> {
    await this.#writeFile(join('archive_status', `${name}.done`), '');
  }

  async #writeFile(name: string, content: string | Buffer): Promise<void> {
    const path = join(this.#options.walDirectory, name);
    await writeFile(path, content, { mode: 0o600 });
    await chownToAccount(this.#options.account, path);
  }
}
