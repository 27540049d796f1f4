// Random bytes for nonces and cancel keys. Each call of the generator costs as much as some thousand bytes from it.

import { randomBytes } from 'node:crypto';

const BATCH_BYTES = 1024;
let batch = Buffer.alloc(0);

/** Returns cryptographically strong random bytes that no other call returns. */
export function takeRandomBytes(count: number): Buffer {
  if (batch.length < count) batch = randomBytes(Math.max(count, BATCH_BYTES));
  const bytes = batch.subarray(0, count);
  batch = batch.subarray(count);
  return bytes;
}
