// Password normalization for SCRAM.

import { createRequire } from 'node:module';

const ASCII = /^[\0-\x7f]*$/;
let prepare: ((text: string) => string) | undefined;

/**
 * Normalizes a password (RFC 4013). As in PostgreSQL (src/common/saslprep.c), a password is returned unchanged if it is
 * pure ASCII or contains characters that SASLprep prohibits.
 */
export function saslprep(password: string): string {
  if (ASCII.test(password)) return password;
  // The library's tables are large, so load it only when a password needs it.
  const require = createRequire(import.meta.url);
  prepare ??= require('@mongodb-js/saslprep') as (text: string) => string;
  try {
    return prepare(password);
  } catch {
    return password;
  }
}
