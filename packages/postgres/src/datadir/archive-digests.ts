// Hashes the files inside the tar archives of a base backup while they stream past, for comparison with the backup
// manifest.

import { createHash } from 'node:crypto';
import { ConsumedBufferTracker } from '@understudy/os';
import { type Extract, extract } from 'tar-stream';
import type { FileDigest } from '../formats/backup-manifest.ts';
import type { Tablespace } from '../instance/tablespaces.ts';
import { readBackupEntries } from './backup-entries.ts';

/**
 * Consumes the archives of a base backup in order, and computes the digest of each file under the path that the
 * manifest uses.
 */
export class TarArchiveHasher {
  readonly #digests: Promise<ReadonlyMap<string, FileDigest>>[] = [];
  readonly #onDrain: () => void;
  #reader: Extract | null = null;
  #isFull = false;
  #failure: unknown = null;

  /** `onDrain` is called when the hasher can accept more data after `isFull` was true. */
  constructor(onDrain: () => void) {
    this.#onDrain = onDrain;
  }

  get isFull(): boolean {
    return this.#isFull;
  }

  /** Ends the previous archive and starts the next one. `tablespace` is null for the archive of the data directory. */
  begin(tablespace: Tablespace | null): void {
    this.#reader?.end(null);
    this.#isFull = false;
    const reader = extract();
    reader.on('drain', () => {
      this.#isFull = false;
      this.#onDrain();
    });
    const digests = hashTarEntries(reader, tablespace === null ? '' : `${tablespacePath(tablespace.oid)}/`);
    // A failed reader never drains. The stream resumes, so that the next write() or end() throws the error.
    digests.catch((error: unknown) => {
      this.#failure ??= error;
      this.#isFull = false;
      this.#onDrain();
    });
    this.#reader = reader;
    this.#digests.push(digests);
  }

  /** Throws if earlier data was malformed. */
  write(data: Buffer): void {
    if (this.#failure !== null) throw this.#failure;
    this.#isFull = this.#reader?.write(data) === false;
  }

  /** Ends the last archive and returns all digests. Rejects if an archive is malformed. */
  async end(): Promise<ReadonlyMap<string, FileDigest>> {
    this.#reader?.end(null);
    return new Map((await Promise.all(this.#digests)).flatMap(digests => [...digests]));
  }

  abort(): void {
    this.#reader?.destroy();
  }
}

/**
 * Returns a tablespace's path relative to the data directory. That path is a symbolic link or, for an in-place
 * tablespace, a directory.
 */
export function tablespacePath(oid: string): string {
  return `pg_tblspc/${oid}`;
}

/** Returns each file's digest, keyed by `prefix` plus its path. Throws the errors of `readBackupEntries`. */
export async function hashTarEntries(archive: Extract, prefix: string = ''): Promise<ReadonlyMap<string, FileDigest>> {
  const digests = new Map<string, FileDigest>();
  const releaser = new ConsumedBufferTracker();
  for await (const entry of readBackupEntries(archive)) {
    if (entry.kind !== 'file') continue;
    const hash = createHash('sha256');
    for await (const chunk of entry.content) {
      releaser.advanceTo(chunk);
      releaser.freeConsumed();
      hash.update(chunk);
    }
    digests.set(prefix + entry.path, { size: entry.size, sha256: hash.digest('hex') });
  }
  return digests;
}
