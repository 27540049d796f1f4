// Makes the primary flush its WAL when reads are waiting for replicas to replay WAL that has not been flushed yet.

import type { Lsn } from '@understudy/core/cluster';
import type { EmptyCommit } from '@understudy/core/routing';
import type { WalPositionMonitor } from './position-monitor.ts';

/**
 * Flushed WAL normally reaches a replica in much less than this time. A read that waits longer is probably waiting for
 * unflushed WAL.
 */
const FLUSH_DELAY_MS = 5;

/**
 * Triggers a WAL flush when reads have needed the same position for `FLUSH_DELAY_MS`. Replicas receive only flushed
 * WAL, and the WAL before that position may include unflushed records of an open transaction. On a quiet server, those
 * records would stay unflushed until the next commit, or until the background writer next logs the running
 * transactions, which it does every 15 seconds.
 */
export class WalFlushTrigger {
  readonly #monitor: WalPositionMonitor;
  readonly #getAwaitedLsn: () => Lsn | null;
  #isScheduled = false;
  #lastCommit: EmptyCommit | null = null;

  /** @param getAwaitedLsn Returns the lowest position that reads need and no replica has, or null. */
  constructor(monitor: WalPositionMonitor, getAwaitedLsn: () => Lsn | null) {
    this.#monitor = monitor;
    this.#getAwaitedLsn = getAwaitedLsn;
  }

  /** Returns the last transaction that was committed to trigger a flush, once. Its end does not raise the floor. */
  takeLastCommit(): EmptyCommit | null {
    const commit = this.#lastCommit;
    this.#lastCommit = null;
    return commit;
  }

  /** Call this when a read starts to wait. */
  schedule(): void {
    const lsn = this.#getAwaitedLsn();
    if (lsn === null || this.#isScheduled) return;
    this.#isScheduled = true;
    setTimeout(() => void this.#flushIfStillNeeded(lsn), FLUSH_DELAY_MS).unref();
  }

  async #flushIfStillNeeded(lsn: Lsn): Promise<void> {
    const isStillNeeded = this.#getAwaitedLsn() === lsn;
    // If this fails, the reads go to the primary when they time out.
    if (isStillNeeded) this.#lastCommit = (await this.#monitor.requestFlush(lsn).catch(() => null)) ?? this.#lastCommit;
    this.#isScheduled = false;
    if (!isStillNeeded) this.schedule();
  }
}
