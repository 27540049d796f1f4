// Reduces the agent's polling while nothing is written anywhere in the cluster.

import { type FSWatcher, watch } from 'node:fs';
import { join } from 'node:path';
import type { Lsn } from '@understudy/core/cluster';
import type { MemberPaths } from '../postgres/layout.ts';

/** The agent enters idle mode after the cluster has stayed at one LSN for this long. */
const CALM_MS = 3000;
/** In idle mode, maintenance tasks run this many times less often. */
const SLOWNESS = 10;

/**
 * Decides whether the agent may poll less often.
 *
 * Almost everything that happens to a server changes its WAL, log or configuration files. File system watches detect that at no cost, and the first change ends idle mode. Anything else is caught by the loop, which continues at a slower rate.
 */
export class Rest {
  readonly #paths: Pick<MemberPaths, 'dataDirectory' | 'logFile'>;
  readonly #now: () => number;
  readonly #onEnd: () => void;
  #calm: { readonly lsn: Lsn; readonly sinceMs: number } | null = null;
  #sinceMs: number | null = null;
  readonly #watchers: FSWatcher[] = [];

  constructor(paths: Pick<MemberPaths, 'dataDirectory' | 'logFile'>, now: () => number, onEnd: () => void) {
    this.#paths = paths;
    this.#now = now;
    this.#onEnd = onEnd;
  }

  get isResting(): boolean {
    return this.#sinceMs !== null;
  }

  /** A monotonic clock for maintenance tasks. It runs slowly in idle mode and catches up afterwards, so that all postponed tasks become due at once. */
  choreTimeMs(): number {
    const now = this.#now();
    return this.#sinceMs === null ? now : this.#sinceMs + (now - this.#sinceMs) / SLOWNESS;
  }

  /** Must be called in every iteration with the LSN at which the whole cluster stands (`calmAt`), or with null if it is not idle. */
  note(lsn: Lsn | null): void {
    if (lsn !== this.#calm?.lsn) this.end();
    if (lsn === null || this.isResting) return;
    this.#calm ??= { lsn, sinceMs: this.#now() };
    if (this.#now() - this.#calm.sinceMs >= CALM_MS) this.#begin();
  }

  /** Leaves idle mode and restarts the wait for it. */
  end(): void {
    this.#calm = null;
    for (const watcher of this.#watchers.splice(0)) watcher.close();
    if (this.#sinceMs === null) return;
    this.#sinceMs = null;
    this.#onEnd();
  }

  #begin(): void {
    const { dataDirectory, logFile } = this.#paths;
    try {
      this.#watch(join(dataDirectory, 'pg_wal'), () => true);
      this.#watch(logFile, () => true);
      this.#watch(dataDirectory, name => name.endsWith('.conf'));
      this.#sinceMs = this.#now();
    } catch {
      // Idle mode is unsafe without file watches, for example when the system has run out of them.
      this.end();
    }
  }

  #watch(path: string, counts: (name: string) => boolean): void {
    const watcher = watch(path, { persistent: false }, (_change, name) => {
      if (name === null || counts(name)) this.end();
    });
    this.#watchers.push(watcher.on('error', () => this.end()));
  }
}
