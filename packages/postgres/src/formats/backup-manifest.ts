// Parses PostgreSQL's backup manifest, and verifies received files against it.

import { createHash } from 'node:crypto';
import { PostgresError } from '@understudy/core/cluster';

/** Size and SHA-256 (hexadecimal) of one file. */
export interface FileDigest {
  readonly size: number;
  readonly sha256: string;
}

/** A manifest larger than this (some two million files) is refused. */
export const MANIFEST_LIMIT_BYTES: number = 512 * 1024 * 1024;

/**
 * Parses a backup manifest (backup-manifest-format in PostgreSQL's documentation) and returns the digest of each file
 * by path. Also verifies the manifest's own checksum, which covers everything before its last line. Throws RangeError
 * if the manifest is corrupt or does not use SHA-256.
 */
export function parseManifest(bytes: Buffer): ReadonlyMap<string, FileDigest> {
  const lastLineOffset = bytes.lastIndexOf('\n', bytes.length - 2) + 1;
  const manifest = parseJson(bytes);
  const checksum = createHash('sha256').update(bytes.subarray(0, lastLineOffset)).digest('hex');
  if (manifest['Manifest-Checksum'] !== checksum) throw new RangeError('the checksum of the manifest is wrong');
  const files = new Map<string, FileDigest>();
  for (const file of manifest.Files ?? []) {
    const path = file.Path ?? Buffer.from(file['Encoded-Path'] ?? '', 'hex').toString('utf8');
    if (file['Checksum-Algorithm'] !== 'SHA256' || typeof file.Checksum !== 'string' || typeof file.Size !== 'number') {
      throw new RangeError(`the manifest has no SHA256 of ${path}`);
    }
    files.set(path, { size: file.Size, sha256: file.Checksum.toLowerCase() });
  }
  return files;
}

interface ManifestJson {
  readonly 'Manifest-Checksum'?: string;
  readonly Files?: readonly {
    readonly Path?: string;
    readonly 'Encoded-Path'?: string;
    readonly Size?: number;
    readonly 'Checksum-Algorithm'?: string;
    readonly Checksum?: string;
  }[];
}

function parseJson(bytes: Buffer): ManifestJson {
  try {
    return JSON.parse(bytes.toString('utf8')) as ManifestJson;
  } catch (error) {
    throw new RangeError('the manifest is not complete', { cause: error });
  }
}

/**
 * Compares the received files with the manifest. Returns up to ten differences as messages, or an empty list if they
 * match.
 */
export function findManifestMismatches(
  expected: ReadonlyMap<string, FileDigest>,
  received: ReadonlyMap<string, FileDigest>,
): readonly string[] {
  const mismatches: string[] = [];
  for (const [path, digest] of expected) {
    const found = received.get(path);
    if (!found) mismatches.push(`${path}: missing`);
    else if (found.size !== digest.size) mismatches.push(`${path}: ${found.size} bytes instead of ${digest.size}`);
    else if (found.sha256 !== digest.sha256) mismatches.push(`${path}: its checksum is wrong`);
    if (mismatches.length === 10) return mismatches;
  }
  for (const path of received.keys()) {
    // The manifest does not list WAL files. Each WAL record has its own checksum, which recovery verifies.
    if (!expected.has(path) && !path.startsWith('pg_wal/')) mismatches.push(`${path}: not in the manifest`);
    if (mismatches.length === 10) return mismatches;
  }
  return mismatches;
}

/** Throws `clone-unverified`, listing the mismatches, unless there are none. */
export function assertManifestMatches(mismatches: readonly string[]): void {
  if (mismatches.length === 0) return;
  throw new PostgresError('clone-unverified', 'the backup does not match its manifest', {
    detail: mismatches.join('\n'),
  });
}
