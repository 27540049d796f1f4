// Tracks the installed PostgreSQL binaries, so that a minor upgrade is reported and takes effect at the next start.

import { join } from 'node:path';
import { writeFileAtomically } from '@understudy/os';
import { readFile, stat } from '@understudy/os/fs';
import { type PostgresProvider, toServerVersionNum } from '@understudy/postgres/install';

/** The currently installed PostgreSQL binaries. A package upgrade can replace them while the server runs. */
export class InstalledBinaries {
  readonly #findProvider: () => Promise<PostgresProvider>;
  readonly #readFingerprint: () => Promise<string>;
  #provider: PostgresProvider;
  #fingerprint: string | null = null;

  /**
   * @param findProvider Locates the installed binaries again.
   * @param readFingerprint Returns a text that changes whenever the binaries do.
   */
  constructor(
    provider: PostgresProvider,
    findProvider: () => Promise<PostgresProvider>,
    readFingerprint: () => Promise<string>,
  ) {
    this.#provider = provider;
    this.#findProvider = findProvider;
    this.#readFingerprint = readFingerprint;
  }

  get provider(): PostgresProvider {
    return this.#provider;
  }

  /** The version in the format of `server_version_num`. */
  get version(): number {
    return toServerVersionNum(this.#provider.version);
  }

  /** Picks up newly installed binaries. If the new binaries are unusable, rejects and keeps the previous ones. */
  async refresh(): Promise<void> {
    const fingerprint = await this.#readFingerprint();
    if (fingerprint === this.#fingerprint) return;
    if (this.#fingerprint !== null) this.#provider = await this.#findProvider();
    this.#fingerprint = fingerprint;
  }
}

export async function fingerprintFile(path: string): Promise<string> {
  const { ino, size, mtimeMs } = await stat(path);
  return `${ino} ${size} ${mtimeMs}`;
}

const recordPath = (memberDirectory: string): string => join(memberDirectory, 'binaries.json');

/** Returns the `server_version_num` with which the member last ran, or 0 if its record is missing or unreadable. */
export const readLastRunVersion = (memberDirectory: string): Promise<number> =>
  readFile(recordPath(memberDirectory), 'utf8')
    .then(text => Number(JSON.parse(text).version))
    .catch(() => 0);

export async function recordRunVersion(memberDirectory: string, version: number): Promise<void> {
  if ((await readLastRunVersion(memberDirectory)) !== version)
    await writeFileAtomically(null, recordPath(memberDirectory), JSON.stringify({ version }));
}
