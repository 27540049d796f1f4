// SCRAM-SHA-256 key derivation (RFC 5802, RFC 7677), and PostgreSQL's format for storing verifiers.

import { createHash, createHmac, pbkdf2Sync } from 'node:crypto';
import { saslprep } from './saslprep.ts';

/**
 * A stored SCRAM secret. Its text form is `SCRAM-SHA-256$<iterations>:<salt>$<StoredKey>:<ServerKey>`
 * (src/common/scram-common.c).
 */
export interface ScramVerifier {
  readonly iterations: number;
  readonly salt: Buffer;
  readonly storedKey: Buffer;
  readonly serverKey: Buffer;
}

export const SCRAM_KEY_BYTES = 32;

const VERIFIER_PATTERN = /^SCRAM-SHA-256\$(\d{1,9}):([A-Za-z0-9+/=]+)\$([A-Za-z0-9+/=]+):([A-Za-z0-9+/=]+)$/;

/** Parses a stored secret. Returns null if it is not a SCRAM-SHA-256 verifier, for example an md5 hash. */
export function parseScramVerifier(secret: string): ScramVerifier | null {
  const match = VERIFIER_PATTERN.exec(secret);
  if (!match) return null;
  const [, iterations, salt, storedKey, serverKey] = match as unknown as [string, string, string, string, string];
  const verifier = {
    iterations: Number(iterations),
    salt: Buffer.from(salt, 'base64'),
    storedKey: Buffer.from(storedKey, 'base64'),
    serverKey: Buffer.from(serverKey, 'base64'),
  };
  const isValid =
    verifier.iterations > 0 &&
    verifier.storedKey.length === SCRAM_KEY_BYTES &&
    verifier.serverKey.length === SCRAM_KEY_BYTES;
  return isValid ? verifier : null;
}

export function formatScramVerifier(verifier: ScramVerifier): string {
  const b64 = (b: Buffer): string => b.toString('base64');
  return `SCRAM-SHA-256$${verifier.iterations}:${b64(verifier.salt)}$${b64(verifier.storedKey)}:${b64(verifier.serverKey)}`;
}

/** The keys derived from a password. `clientKey` is enough to log in as the role. */
export interface ScramClientKeys {
  readonly clientKey: Buffer;
  /** Authenticates the server to the client. Null if unknown. */
  readonly serverKey: Buffer | null;
}

/** Derives the keys of a password. Slow by design (PBKDF2). */
export function deriveScramKeys(
  password: string,
  salt: Buffer,
  iterations: number,
): ScramClientKeys & { readonly serverKey: Buffer } {
  const salted = pbkdf2Sync(saslprep(password), salt, iterations, SCRAM_KEY_BYTES, 'sha256');
  return { clientKey: hmac(salted, 'Client Key'), serverKey: hmac(salted, 'Server Key') };
}

export function deriveScramVerifier(password: string, salt: Buffer, iterations: number): ScramVerifier {
  const { clientKey, serverKey } = deriveScramKeys(password, salt, iterations);
  return { iterations, salt, storedKey: sha256(clientKey), serverKey };
}

export function hmac(key: Buffer, text: string | Buffer): Buffer {
  return createHmac('sha256', key).update(text).digest();
}

export function sha256(data: Buffer): Buffer {
  return createHash('sha256').update(data).digest();
}

export function xor(a: Buffer, b: Buffer): Buffer {
  const out = Buffer.allocUnsafe(a.length);
  for (let i = 0; i < a.length; i++) out[i] = (a[i] as number) ^ (b[i] as number);
  return out;
}
