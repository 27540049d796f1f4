// Reduces the agent's polling while nothing is written anywhere in the cluster.

import { join } from 'node:path';
import type { Lsn } from '@understudy/core/cluster';
import { type FSWatcher, watch } from '@understudy/os/fs';
import type { MemberPaths } from '@understudy/postgres/formats';

/** The agent enters idle mode after the cluster has stayed at one LSN for this long. */
const IDLE_AFTER_MS = 1000;
/** In idle mode, maintenance tasks run this many times less often. */
const IDLE_SLOWDOWN = 10;

/**
 * Decides whether the agent may poll less often.
 *
 * Almost everything that happens to a server changes its WAL, log or configuration files. File system watches detect
 * such changes at no cost, and the first change ends idle mode. Anything else is caught by the agent's loop, which
 * continues at a slower rate.
 */
export class IdleModeDetector {
  readonly #paths: Pick<MemberPaths, 'dataDirectory' | 'logFile'>;
  readonly #now: () => number;
  readonly #onExit: () => void;
  #stablePosition: { readonly lsn: Lsn; readonly sinceMs: number } | null = null;
  #idleSinceMs: number | null = null;
  readonly #watchers: FSWatcher[] = [];

  constructor(paths: Pick<MemberPaths, 'dataDirectory' | 'logFile'>, now: () => number, onExit: () => void) {
    this.#paths = paths;
    this.#now = now;
    this.#onExit = onExit;
  }

  get isIdle(): boolean {
    return this.#idleSinceMs !== null;
  }

  /**
   * A monotonic clock for maintenance tasks. It runs slowly in idle mode and catches up afterwards, so that all
   * postponed tasks become due at once.
   */
  maintenanceClockMs(): number {
    const now = this.#now();
    return this.#idleSinceMs === null ? now : this.#idleSinceMs + (now - this.#idleSinceMs) / IDLE_SLOWDOWN;
  }

  /**
   * Enters or leaves idle mode. Must be called in every iteration of the agent's loop. `lsn` is the WAL position that
   * all members have reached (see `getLsnIfClusterIdle`), or null if the cluster is not idle.
   */
  update(lsn: Lsn | null): void {
    if (lsn !== this.#stablePosition?.lsn) this.exit();
    if (lsn === null || this.isIdle) return;
    this.#stablePosition ??= { lsn, sinceMs: this.#now() };
    if (this.#now() - this.#stablePosition.sinceMs >= IDLE_AFTER_MS) this.#enter();
  }

  /** Leaves idle mode. The cluster must then stay at one LSN for `IDLE_AFTER_MS` before idle mode is entered again. */
  exit(): void {
    this.#stablePosition = null;
    for (const watcher of this.#watchers.splice(0)) watcher.close();
    if (this.#idleSinceMs === null) return;
    this.#idleSinceMs = null;
    this.#onExit();
  }

  #enter(): void {
    const { dataDirectory, logFile } = this.#paths;
    try {
      this.#watch(join(dataDirectory, 'pg_wal'), () => true);
      this.#watch(logFile, () => true);
      this.#watch(dataDirectory, name => name.endsWith('.conf'));
      this.#idleSinceMs = this.#now();
    } catch {
      // Idle mode is unsafe without file watches. Creating a watch fails, for example, when the system limit on watches
      // is reached.
      this.exit();
    }
  }

  #watch(path: string, isRelevant: (name: string) => boolean): void {
    const watcher = watch(path, { persistent: false }, (_change, name) => {
      if (name === null || isRelevant(name)) this.exit();
    });
    this.#watchers.push(watcher.on('error', () => this.exit()));
  }
}
