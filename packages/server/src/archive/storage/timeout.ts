// Adds a timeout to every call of an archive storage.

import { ArchiveError, type ArchiveStorage } from './storage.ts';

/** The timeout is long enough to transfer 16 MB over a slow link. */
const DEFAULT_TIMEOUT_MS = 120_000;

/**
 * Wraps a storage that may hang, such as a network share. A call that has timed out cannot be cancelled. Until that
 * call completes, new calls fail immediately, so that hung calls do not pile up.
 */
export class StorageWithTimeout implements ArchiveStorage {
  readonly displayName: string;
  readonly flushIntervalMs: number;
  readonly #storage: ArchiveStorage;
  readonly #timeoutMs: number;
  #overdueCalls = 0;

  constructor(storage: ArchiveStorage, timeoutMs: number = DEFAULT_TIMEOUT_MS) {
    this.displayName = storage.displayName;
    this.flushIntervalMs = storage.flushIntervalMs;
    this.#storage = storage;
    this.#timeoutMs = timeoutMs;
  }

  list = (prefix: string): Promise<readonly string[]> => this.#withTimeout(() => this.#storage.list(prefix));
  read = (name: string): Promise<Buffer | null> => this.#withTimeout(() => this.#storage.read(name));
  create = (name: string, content: Buffer): Promise<boolean> =>
    this.#withTimeout(() => this.#storage.create(name, content));
  replace = (name: string, content: Buffer): Promise<void> =>
    this.#withTimeout(() => this.#storage.replace(name, content));
  remove = (name: string): Promise<void> => this.#withTimeout(() => this.#storage.remove(name));

  async #withTimeout<T>(work: () => Promise<T>): Promise<T> {
    if (this.#overdueCalls > 0) throw new ArchiveError('archive-unreachable', `${this.displayName} does not answer`);
    const result = work();
    return await new Promise<T>((resolve, reject) => {
      let hasTimedOut = false;
      const timer = setTimeout(() => {
        hasTimedOut = true;
        this.#overdueCalls += 1;
        reject(
          new ArchiveError(
            'archive-unreachable',
            `${this.displayName} has not answered for ${this.#timeoutMs / 1000} s`,
          ),
        );
      }, this.#timeoutMs);
      const onCallEnded = (): void => {
        clearTimeout(timer);
        if (hasTimedOut) this.#overdueCalls -= 1;
      };
      result.finally(onCallEnded).then(resolve, reject);
    });
  }
}
