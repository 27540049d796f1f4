import { type FSWatcher, watch } from 'node:fs';
import { join } from 'node:path';
import type { Lsn } from '@understudy/core/cluster';
import type { MemberPaths } from '../postgres/layout.ts';

/** A cluster has stood still for this long before an agent rests. */
const CALM_MS = 3000;
/** Chores come round so many times more slowly at rest. */
const SLOWNESS = 10;

/**
 * Whether an agent may take it easy. Nearly all that can happen to a server leaves a trace in its WAL, its log or its configuration, and the system tells of those
 * for nothing: the first one ends the rest. What leaves none is found by the rounds, which go on at a slower pace.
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

  /** A monotonic clock for chores. It falls behind during a rest and catches up at its end, so that all that was put off is due at once. */
  choreTimeMs(): number {
    const now = this.#now();
    return this.#sinceMs === null ? now : this.#sinceMs + (now - this.#sinceMs) / SLOWNESS;
  }

  /** To be told at each round where the cluster stands still (`calmAt`); null: it does not. */
  note(lsn: Lsn | null): void {
    if (lsn !== this.#calm?.lsn) this.end();
    if (lsn === null || this.isResting) return;
    this.#calm ??= { lsn, sinceMs: this.#now() };
    if (this.#now() - this.#calm.sinceMs >= CALM_MS) this.#begin();
  }

  /** Something has happened. */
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
      // The system has no watches to spare: without them there is no rest.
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
