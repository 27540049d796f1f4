// Encodes and decodes the keys and values that Understudy stores in etcd.

import { parseJsonWithLsns, stringifyWithLsns } from '@understudy/core/cluster';

/** A key-value pair as the JSON gateway returns it, with bytes in base64 and 64-bit numbers as strings. */
export interface EtcdKeyValue {
  readonly key: string;
  readonly value?: string;
  readonly mod_revision?: string;
}

/**
 * Identifies a write by the process instance that made it (`by`) and a sequence number (`n`). etcd can apply a
 * timed-out put after a later put, so readers compare these IDs and ignore the older value.
 */
export interface WriteId {
  readonly by: string;
  readonly n: number;
}

/** The envelope of every value below the cluster's prefix. */
export interface EtcdValueEnvelope<Content> {
  readonly stamp: WriteId;
  readonly content: Content;
}

export function toBase64(text: string): string {
  return Buffer.from(text, 'utf8').toString('base64');
}

export function fromBase64(text: string): string {
  return Buffer.from(text, 'base64').toString('utf8');
}

export function encodeEtcdValue(value: EtcdValueEnvelope<unknown>): string {
  return toBase64(stringifyWithLsns(value));
}

/** Decodes a base64 value from etcd. Throws `SyntaxError` or `RangeError` for a value that Understudy did not write. */
export function decodeEtcdValue(value: string): EtcdValueEnvelope<unknown> {
  const decoded = parseJsonWithLsns(fromBase64(value)) as Partial<EtcdValueEnvelope<unknown>> | null;
  if (typeof decoded?.stamp?.by !== 'string') throw new RangeError('it was not written by Understudy');
  return decoded as EtcdValueEnvelope<unknown>;
}

/** Returns the first key after all keys with the prefix, for etcd's `range_end`. */
export function prefixRangeEnd(prefix: string): string {
  return `${prefix.slice(0, -1)}${String.fromCharCode(prefix.charCodeAt(prefix.length - 1) + 1)}`;
}
