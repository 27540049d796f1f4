import { formatLsn, type Lsn } from '@understudy/core/cluster';
import type { Monitor } from './monitor.ts';

/** A replica gets what a commit has flushed much sooner than this. */
const PATIENCE_MS = 5;

/** An empty transaction with an ID: its commit has the WAL writer flush all before it (XLogSetAsyncXactLSN in xlog.c), and waits for nobody. */
const nudge = (lsn: Lsn): string =>
  `SET LOCAL synchronous_commit = off; SELECT pg_current_xact_id() WHERE pg_current_wal_flush_lsn() < '${formatLsn(lsn)}'`;

/**
 * Has the primary flush WAL that reads wait for. A floor may lie behind what an open transaction has written, and replicas are sent only what is flushed: on a quiet server that
 * takes until the next commit, or up to 15 seconds.
 */
export class FlushNudge {
  readonly #monitor: Monitor;
  readonly #wantedLsn: () => Lsn | null;
  #isWatching = false;

  /** `wantedLsn`: the lowest position that a read waits for now. */
  constructor(monitor: Monitor, wantedLsn: () => Lsn | null) {
    this.#monitor = monitor;
    this.#wantedLsn = wantedLsn;
  }

  /** To be called when a read has begun to wait. */
  watch(): void {
    const lsn = this.#wantedLsn();
    if (lsn === null || this.#isWatching) return;
    this.#isWatching = true;
    setTimeout(() => void this.#nudgeIfWanted(lsn), PATIENCE_MS).unref();
  }

  async #nudgeIfWanted(lsn: Lsn): Promise<void> {
    const isWanted = this.#wantedLsn() === lsn;
    // If it fails, the reads go to the primary when their time is up.
    if (isWanted) await this.#monitor.ask(nudge(lsn)).catch(() => undefined);
    this.#isWatching = false;
    if (!isWanted) this.watch();
  }
}
