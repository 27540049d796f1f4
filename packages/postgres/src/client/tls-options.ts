// Reads the certificates for a connection to a server.

import type { ConnectionOptions as TlsConnectionOptions } from 'node:tls';
import { type SourceTlsSettings } from '@understudy/core/cluster';
import { raceTimeout } from '@understudy/os';
import { readFile } from '@understudy/os/fs';
import { LRUCache } from 'lru-cache';
import { assertUsableCertificate } from './certificate-checks.ts';
import { readTlsContents, type TlsFilePaths } from './tls-files.ts';

/** After this long, a connection uses the certificates that were read for an earlier one. */
const READ_PATIENCE_MS = 100;

export type TlsOptions = TlsConnectionOptions | false;

const reads = new LRUCache<string, { last: TlsOptions | null; pending: Promise<TlsOptions> | null }>({ max: 100 });

/**
 * Returns the `ssl` option of `pg` with the files' current content. While their disk is stalled, only one read is in
 * flight and the previous content is returned, so that healthy servers do not look unreachable. The same holds for
 * files that have become unreadable or damaged. Rejects if there is no previous content.
 */
export function loadTlsOptions(files: TlsFilePaths | SourceTlsSettings): Promise<TlsOptions> {
  const key = JSON.stringify(files);
  const entry = reads.get(key) ?? { last: null, pending: null };
  reads.set(key, entry);
  if (entry.pending !== null) return entry.pending;
  const read = ('mode' in files ? sourceClusterTlsOptions(files) : memberTlsOptions(files))
    .then(
      options => (entry.last = options),
      (error: unknown) => entry.last ?? Promise.reject(error),
    )
    .finally(() => (entry.pending = null));
  entry.pending = raceTimeout(read, READ_PATIENCE_MS).then(options => options ?? entry.last ?? read);
  return entry.pending;
}

/**
 * Mirrors the TLS settings of replication (see memberTlsConnectionOptions): any certificate signed by the cluster's CA
 * identifies a machine of the cluster, so the host name is not checked.
 */
async function memberTlsOptions(files: TlsFilePaths): Promise<TlsConnectionOptions> {
  const contents = await readTlsContents(files);
  assertUsableCertificate(contents);
  return {
    ...contents,
    minVersion: 'TLSv1.2',
    checkServerIdentity: () => undefined,
  };
}

/**
 * Returns the TLS options for a libpq sslmode, as used for the source of a standby cluster. As in libpq, `require`
 * verifies the server's certificate only if `rootCert` is given.
 */
async function sourceClusterTlsOptions({
  mode,
  rootCert,
  cert,
  key,
}: SourceTlsSettings): Promise<TlsConnectionOptions | false> {
  if (mode === 'disable') return false;
  return {
    ...(rootCert === null ? {} : { ca: await readFile(rootCert, 'utf8') }),
    ...(cert === null || key === null ? {} : { cert: await readFile(cert, 'utf8'), key: await readFile(key, 'utf8') }),
    minVersion: 'TLSv1.2',
    ...(mode === 'require' && rootCert === null ? { rejectUnauthorized: false } : {}),
    ...(mode === 'verify-full' ? {} : { checkServerIdentity: () => undefined }),
  };
}
