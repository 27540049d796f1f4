import { createHash } from 'node:crypto';
import { type Extract, extract } from 'tar-stream';
import type { FileDigest } from './backup-manifest.ts';
import { SpentMemory } from './spent-memory.ts';
import type { Tablespace } from './tablespaces.ts';

/** Reads the archives of a base backup as they flow by, one after the other, and knows the digest of each file in them by the name that the manifest has for it. */
export class ArchiveDigests {
  readonly #digests: Promise<ReadonlyMap<string, FileDigest>>[] = [];
  readonly #onDrain: () => void;
  #reader: Extract | null = null;
  #isFull = false;

  /** `onDrain`: there is room again. */
  constructor(onDrain: () => void) {
    this.#onDrain = onDrain;
  }

  get isFull(): boolean {
    return this.#isFull;
  }

  /** The archive of a tablespace, or of the data directory (null). */
  begin(tablespace: Tablespace | null): void {
    this.#reader?.end(null);
    this.#isFull = false;
    const reader = extract();
    reader.on('drain', () => {
      this.#isFull = false;
      this.#onDrain();
    });
    const digests = digestArchive(reader, tablespace === null ? '' : `${directoryOf(tablespace.oid)}/`);
    // What goes wrong is told by end(); until then it may not end the process.
    digests.catch(() => undefined);
    this.#reader = reader;
    this.#digests.push(digests);
  }

  write(data: Buffer): void {
    this.#isFull = this.#reader?.write(data) === false;
  }

  /** All has arrived. Rejects with what is wrong with an archive. */
  async end(): Promise<ReadonlyMap<string, FileDigest>> {
    this.#reader?.end(null);
    return new Map((await Promise.all(this.#digests)).flatMap(digests => [...digests]));
  }

  abandon(): void {
    this.#reader?.destroy();
  }
}

/** Where a data directory has a tablespace, by a link or in itself. */
export function directoryOf(oid: string): string {
  return `pg_tblspc/${oid}`;
}

/** The digest of each file of an archive that flows by; `prefix` goes before its name. */
export async function digestArchive(archive: Extract, prefix: string = ''): Promise<ReadonlyMap<string, FileDigest>> {
  const digests = new Map<string, FileDigest>();
  const spent = new SpentMemory();
  for await (const entry of archive) {
    const hash = createHash('sha256');
    let size = 0;
    for await (const chunk of entry as AsyncIterable<Buffer>) {
      spent.reach(chunk);
      spent.giveBack();
      hash.update(chunk);
      size += chunk.length;
    }
    if (entry.header.type === 'file') digests.set(prefix + entry.header.name.replace(/^[.]\//, ''), { size, sha256: hash.digest('hex') });
  }
  return digests;
}
