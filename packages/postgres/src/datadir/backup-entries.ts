// The one reader of a base backup's tar archives. Restores, clones and verifications all use it, so that a verification
// accepts only what a restore accepts.

import { normalize } from 'node:path';
import type { Readable } from 'node:stream';
import { pipeline } from 'node:stream/promises';
import { PostgresError } from '@understudy/core/cluster';
import { type Extract, extract } from 'tar-stream';

/**
 * An iterator over the entries of a tar stream. Obtain the iterator before writing to the stream, because entries that
 * arrive without a listener are lost.
 */
export type TarEntryIterator = ReturnType<Extract[typeof Symbol.asyncIterator]>;

/** Paths are relative to the archive's directory. A file's content must be read before the next entry. */
type BackupEntry =
  | { readonly kind: 'file'; readonly path: string; readonly size: number; readonly content: AsyncIterable<Buffer> }
  | { readonly kind: 'directory'; readonly path: string }
  | { readonly kind: 'tablespace-link'; readonly oid: string };

/** Yields the entries. Throws `clone-failed` on any other kind of entry, or on a path outside the directory. */
export async function* readBackupEntries(archive: Extract | TarEntryIterator): AsyncGenerator<BackupEntry> {
  const entries = 'next' in archive ? archive : archive[Symbol.asyncIterator]();
  for await (const entry of { [Symbol.asyncIterator]: () => entries }) {
    const { name, type, size } = entry.header;
    const path = normalize(name).replace(/\/$/, '');
    if (path.startsWith('/') || path === '..' || path.startsWith('../'))
      throw new PostgresError('clone-failed', `the backup holds a path outside of it: ${name}`);
    if (type === 'file') {
      yield { kind: 'file', path, size, content: entry as AsyncIterable<Buffer> };
      continue;
    }
    const oid = /^pg_tblspc\/(\d+)$/.exec(path)?.[1];
    if (type === 'directory') yield { kind: 'directory', path };
    else if (type === 'symlink' && oid !== undefined) yield { kind: 'tablespace-link', oid };
    else
      throw new PostgresError(
        'clone-failed',
        `the backup holds ${name}, which is neither a file nor a directory but a ${type}`,
      );
    entry.resume();
  }
}

/** Parses `input` as a tar archive for `consume`, and returns its result. Both have ended when this settles. */
export async function consumeTarStream<T>(input: Readable, consume: (archive: Extract) => Promise<T>): Promise<T> {
  const archive = extract();
  const [piped, consumed] = await Promise.allSettled([pipeline(input, archive), consume(archive)]);
  // Prefer the consumer's error, which also covers a failure of the input stream. If the consumer fails, the pipeline
  // reports only that it went away.
  if (consumed.status === 'rejected') throw consumed.reason;
  if (piped.status === 'rejected') throw piped.reason;
  return consumed.value;
}
