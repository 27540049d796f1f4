// A timeout for file system calls, which cannot be cancelled.

import { ArchiveError, type StorageOptions } from './storage.ts';

/** One fsync shows no progress, and may have to send 16 MB to a slow share. */
const DEFAULT_STALL_TIMEOUT_MS = 120_000;

/**
 * Gives up on work that has stopped making progress. Until that work completes, new work fails immediately, so that
 * hung calls do not pile up.
 */
export class StallGuard {
  readonly #displayName: string;
  readonly #options: StorageOptions;
  readonly #overdue = new Set<NodeJS.Timeout>();

  constructor(displayName: string, options: StorageOptions) {
    this.#displayName = displayName;
    this.#options = options;
  }

  /** Throws `archive-unreachable` after a stall, and the errors of `work`. */
  async run<T>(work: (onProgress: () => void) => Promise<T>): Promise<T> {
    if (this.#overdue.size > 0) throw new ArchiveError('archive-unreachable', `${this.#displayName} does not answer`);
    const { stallTimeoutMs = DEFAULT_STALL_TIMEOUT_MS, onHungCall } = this.#options;
    return await new Promise<T>((resolve, reject) => {
      const timer = setTimeout(() => {
        this.#overdue.add(timer);
        const error = new ArchiveError(
          'archive-unreachable',
          `${this.#displayName} has not answered for ${stallTimeoutMs / 1000} s`,
        );
        reject(error);
        onHungCall?.(error);
      }, stallTimeoutMs);
      const onEnded = (): void => {
        clearTimeout(timer);
        this.#overdue.delete(timer);
      };
      work(() => timer.refresh())
        .finally(onEnded)
        .then(resolve, reject);
    });
  }
}
