// The client side of SCRAM-SHA-256, which the router uses to log in to servers.

import { timingSafeEqual } from 'node:crypto';
import { ProtocolError } from './frames.ts';
import { deriveScramKeys, hmac, type ScramClientKeys, sha256, xor } from './scram-keys.ts';

/**
 * The credential for a login: either a password, or the keys recovered from a client's own SCRAM login. The keys are
 * used in pass-through authentication, where the router never sees the password.
 */
export type ScramCredential =
  { readonly kind: 'password'; readonly password: string } | { readonly kind: 'keys'; readonly keys: ScramClientKeys };

export const SCRAM_SHA_256 = 'SCRAM-SHA-256';
export const SCRAM_SHA_256_PLUS = 'SCRAM-SHA-256-PLUS';

/** Higher iteration counts are rejected, because a hostile server could block the process for minutes. */
const MAX_ITERATIONS = 1_000_000;

/** The salt and iteration count of a stored verifier. The server sends them to any client that starts a login. */
export interface ScramSaltAndIterations {
  readonly salt: Buffer;
  readonly iterations: number;
}

/**
 * The client side of one SCRAM-SHA-256 exchange, bound to TLS or not. PostgreSQL ignores the user name in the
 * exchange and uses the one from the startup message.
 */
export class ScramClient {
  readonly #credential: ScramCredential;
  readonly #nonce: string;
  readonly #gs2Header: string;
  readonly #channelBinding: Buffer;
  #clientFirstBare = '';
  #expectedSignature: Buffer | null = null;
  #awaiting: 'challenge' | 'signature' | 'nothing' = 'nothing';
  /** The salt and iteration count from the server's challenge, or null before the challenge has arrived. */
  saltAndIterations: ScramSaltAndIterations | null = null;

  /** @param nonce at least 18 random bytes in base64. SCRAM allows only printable ASCII without commas here. */
  constructor(credential: ScramCredential, nonce: string, channelBinding: Buffer | null = null) {
    this.#gs2Header = channelBinding === null ? 'n,,' : 'p=tls-server-end-point,,';
    this.#channelBinding = Buffer.concat([Buffer.from(this.#gs2Header), channelBinding ?? Buffer.alloc(0)]);
    this.#credential = credential;
    this.#nonce = nonce;
  }

  clientFirstMessage(): Buffer {
    this.#clientFirstBare = `n=,r=${this.#nonce}`;
    this.#awaiting = 'challenge';
    return Buffer.from(`${this.#gs2Header}${this.#clientFirstBare}`, 'utf8');
  }

  /**
   * Returns the client-final message for the server's challenge. Throws ProtocolError if the challenge is malformed or
   * has the wrong nonce.
   */
  respond(challenge: Buffer): Buffer {
    if (this.#awaiting !== 'challenge') throw new ProtocolError('SCRAM challenge out of order');
    const text = challenge.toString('utf8');
    const match = /^r=([\x21-\x2b\x2d-\x7e]+),s=([A-Za-z0-9+/=]+),i=(\d{1,9})$/.exec(text);
    if (!match) throw new ProtocolError('malformed SCRAM challenge');
    const [, nonce, salt, iterations] = match as unknown as [string, string, string, string];
    if (!nonce.startsWith(this.#nonce) || nonce.length === this.#nonce.length)
      throw new ProtocolError('SCRAM nonce of the server does not extend ours');
    if (Number(iterations) < 1 || Number(iterations) > MAX_ITERATIONS)
      throw new ProtocolError('SCRAM iteration count out of range');
    this.saltAndIterations = { salt: Buffer.from(salt, 'base64'), iterations: Number(iterations) };
    const keys = this.#getKeys(this.saltAndIterations);
    const withoutProof = `c=${this.#channelBinding.toString('base64')},r=${nonce}`;
    const authMessage = `${this.#clientFirstBare},${text},${withoutProof}`;
    const proof = xor(keys.clientKey, hmac(sha256(keys.clientKey), authMessage));
    this.#expectedSignature = keys.serverKey === null ? null : hmac(keys.serverKey, authMessage);
    this.#awaiting = 'signature';
    return Buffer.from(`${withoutProof},p=${proof.toString('base64')}`, 'utf8');
  }

  /**
   * Verifies the server's signature, and throws ProtocolError if it is malformed or wrong. If the credential has no
   * server key, only the format is checked.
   */
  finish(serverFinal: Buffer): void {
    if (this.#awaiting !== 'signature') throw new ProtocolError('SCRAM signature out of order');
    this.#awaiting = 'nothing';
    const match = /^v=([A-Za-z0-9+/=]+)$/.exec(serverFinal.toString('utf8'));
    if (!match) throw new ProtocolError('malformed SCRAM signature');
    const signature = Buffer.from(match[1] as string, 'base64');
    const expected = this.#expectedSignature;
    if (expected === null) return;
    if (signature.length !== expected.length || !timingSafeEqual(signature, expected))
      throw new ProtocolError('the server does not know the secret');
  }

  #getKeys({ salt, iterations }: ScramSaltAndIterations): ScramClientKeys {
    switch (this.#credential.kind) {
      case 'keys':
        return this.#credential.keys;
      case 'password':
        return deriveScramKeys(this.#credential.password, salt, iterations);
    }
  }
}
