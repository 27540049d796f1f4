// Parses the `s3://` URL of an archive.

import { ArchiveError } from './storage.ts';

/**
 * The location and connection options of a bucket. Credentials are not included; they are looked up in the same places
 * as the AWS CLI's credentials.
 */
export interface S3Address {
  readonly bucket: string;
  /** The prefix of all object keys. It is either empty or ends with a slash. */
  readonly prefix: string;
  /** Endpoint of an S3-compatible service. If null, the AWS environment variables and configuration files apply. */
  readonly endpoint: string | null;
  readonly region: string | null;
  /** True if the bucket name goes into the path instead of the host name. */
  readonly pathStyle: boolean;
  /** Server-side encryption: with `AES256` or `aws:kms`, or with a customer-provided key from a file (SSE-C). */
  readonly encryption:
    | { readonly kind: 'none' }
    | { readonly kind: 'service-key'; readonly algorithm: 'AES256' | 'aws:kms'; readonly kmsKey: string | null }
    | { readonly kind: 'customer-key'; readonly file: string };
}

const KNOWN_OPTIONS: ReadonlySet<string> = new Set(['endpoint', 'region', 'path-style', 'sse', 'kms-key', 'key-file']);

/**
 * Parses `s3://bucket/prefix?endpoint=…&region=…&path-style=true&sse=AES256`. Throws `archive-unreachable` if the
 * address is invalid.
 */
export function parseS3Address(text: string): S3Address {
  const invalidAddressError = (reason: string): ArchiveError =>
    new ArchiveError('archive-unreachable', `${text.split('?')[0]} ${reason}`);
  if (!URL.canParse(text)) throw invalidAddressError('is not an address such as s3://bucket/prefix');
  const { host, pathname, searchParams } = new URL(text);
  const unknownOption = [...searchParams.keys()].find(name => !KNOWN_OPTIONS.has(name));
  if (unknownOption !== undefined)
    throw invalidAddressError(
      `has the unknown option ${JSON.stringify(unknownOption)}; the options are ${[...KNOWN_OPTIONS].join(', ')}`,
    );
  if (host === '') throw invalidAddressError('names no bucket');
  const path = decodeURIComponent(pathname).replaceAll(/^\/+|\/+$/g, '');
  const [sse, file] = [searchParams.get('sse'), searchParams.get('key-file')];
  if (sse !== null && sse !== 'AES256' && sse !== 'aws:kms')
    throw invalidAddressError('has an sse that is neither AES256 nor aws:kms');
  if (sse !== null && file !== null) throw invalidAddressError('has both sse and key-file: use only one of them');
  return {
    bucket: host,
    prefix: path === '' ? '' : `${path}/`,
    endpoint: searchParams.get('endpoint'),
    region: searchParams.get('region'),
    pathStyle: searchParams.get('path-style') === 'true',
    encryption:
      file !== null
        ? { kind: 'customer-key', file }
        : sse === null
          ? { kind: 'none' }
          : { kind: 'service-key', algorithm: sse, kmsKey: searchParams.get('kms-key') },
  };
}
