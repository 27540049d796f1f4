// Tracks the installed PostgreSQL binaries, so that a minor upgrade is reported and takes effect at the next start.

import { stat } from 'node:fs/promises';
import { versionNumber, type Provider } from '../postgres/index.ts';

/** The currently installed PostgreSQL binaries. A package upgrade can replace them while the server runs. */
export class InstalledPrograms {
  readonly #find: () => Promise<Provider>;
  readonly #witness: (provider: Provider) => string;
  #provider: Provider;
  /** Cached because finding the file takes longer than checking it. Null if it must be looked up again. */
  #witnessPath: string | null = null;
  #mark: string | null = null;

  /**
   * @param find Locates the installed binaries again.
   * @param sentinelFile Returns the path of a file that changes whenever the binaries do.
   */
  constructor(provider: Provider, find: () => Promise<Provider>, witness: (provider: Provider) => string) {
    this.#provider = provider;
    this.#find = find;
    this.#witness = witness;
  }

  get provider(): Provider {
    return this.#provider;
  }

  /** The version in the format of `server_version_num`. */
  get version(): number {
    return versionNumber(this.#provider.version);
  }

  /** Picks up newly installed binaries. Rejects if they are unusable, and keeps the previous ones in that case. */
  async look(): Promise<void> {
    const mark = await this.#look();
    if (mark === this.#mark) return;
    if (this.#mark !== null) this.#provider = await this.#find();
    this.#witnessPath = null;
    this.#mark = mark;
  }

  async #look(): Promise<string> {
    this.#witnessPath ??= this.#witness(this.#provider);
    try {
      return await markOf(this.#witnessPath);
    } catch (error) {
      this.#witnessPath = null;
      throw error;
    }
  }
}

async function markOf(path: string): Promise<string> {
  const { ino, size, mtimeMs } = await stat(path);
  return `${ino} ${size} ${mtimeMs}`;
}
