// The server side of SCRAM-SHA-256, which the proxy uses to authenticate clients.

import { timingSafeEqual } from 'node:crypto';
import { ProtocolError } from './frames.ts';
import { SCRAM_SHA_256, SCRAM_SHA_256_PLUS } from './scram-client.ts';
import { hmac, SCRAM_KEY_BYTES, type ScramClientKeys, type ScramVerifier, sha256, xor } from './scram-keys.ts';

/**
 * The secret that a client is checked against. A `mock` secret is used for a role that does not exist or cannot log in.
 * The exchange then runs in full and always fails, so that the responses do not reveal which roles exist.
 */
export type ScramSecret =
  { readonly kind: 'verifier'; readonly verifier: ScramVerifier } | { readonly kind: 'mock'; readonly salt: Buffer };

export type ScramOutcome =
  | {
      readonly kind: 'accepted';
      readonly serverFinal: Buffer;
      readonly keys: ScramClientKeys & { readonly serverKey: Buffer };
    }
  | { readonly kind: 'refused' };

/** PostgreSQL's SCRAM_SHA_256_DEFAULT_ITERATIONS. */
const MOCK_ITERATIONS = 4096;

/**
 * The server side of one SCRAM-SHA-256 exchange. A successful exchange yields the client's key, with which the proxy
 * logs in to the servers. The order of checks follows RFC 5802 §5 and src/backend/libpq/auth-scram.c.
 */
export class ScramServer {
  readonly #verifier: ScramVerifier;
  readonly #isMock: boolean;
  readonly #nonce: string;
  readonly #channelBinding: Buffer | null;
  #gs2Header = '';
  #usesChannelBinding = false;
  #clientFirstBare = '';
  #serverFirst = '';
  #fullNonce = '';

  /**
   * @param nonce printable ASCII without comma.
   * @param channelBinding tls-server-end-point data of the TLS connection (RFC 5929); null without TLS.
   */
  constructor(secret: ScramSecret, nonce: string, channelBinding: Buffer | null) {
    this.#isMock = secret.kind === 'mock';
    this.#verifier =
      secret.kind === 'verifier'
        ? secret.verifier
        : {
            iterations: MOCK_ITERATIONS,
            salt: secret.salt,
            storedKey: Buffer.alloc(SCRAM_KEY_BYTES),
            serverKey: Buffer.alloc(SCRAM_KEY_BYTES),
          };
    this.#nonce = nonce;
    this.#channelBinding = channelBinding;
  }

  /** Returns the mechanisms to offer, in order of preference. */
  static mechanisms(channelBinding: Buffer | null): readonly string[] {
    return channelBinding === null ? [SCRAM_SHA_256] : [SCRAM_SHA_256_PLUS, SCRAM_SHA_256];
  }

  /**
   * Takes the client-first message and returns the server-first message. Throws ProtocolError if the message is
   * malformed, or if it shows that an attacker removed the offer of channel binding.
   */
  challenge(mechanism: string, clientFirst: Buffer): Buffer {
    if (!ScramServer.mechanisms(this.#channelBinding).includes(mechanism))
      throw new ProtocolError('client selected an invalid SASL authentication mechanism');
    this.#usesChannelBinding = mechanism === SCRAM_SHA_256_PLUS;
    const match = /^((?:n|y|p=([A-Za-z0-9.-]+)),,)(n=[^,]*,r=([\x21-\x2b\x2d-\x7e]+))$/.exec(
      clientFirst.toString('utf8'),
    );
    if (!match) throw new ProtocolError('malformed SCRAM message');
    const [, header, bindingType, clientFirstBare, clientNonce] = match as unknown as [
      string,
      string,
      string | undefined,
      string,
      string,
    ];
    this.#checkBinding(header, bindingType);
    this.#gs2Header = header;
    this.#clientFirstBare = clientFirstBare;
    this.#fullNonce = clientNonce + this.#nonce;
    this.#serverFirst = `r=${this.#fullNonce},s=${this.#verifier.salt.toString('base64')},i=${this.#verifier.iterations}`;
    return Buffer.from(this.#serverFirst, 'utf8');
  }

  #checkBinding(header: string, bindingType: string | undefined): void {
    if (this.#usesChannelBinding) {
      if (bindingType !== 'tls-server-end-point') throw new ProtocolError('unsupported SCRAM channel-binding type');
    } else if (bindingType !== undefined) {
      throw new ProtocolError('SCRAM channel binding without the PLUS mechanism');
    } else if (header.startsWith('y') && this.#channelBinding !== null) {
      // The `y` flag means that the client supports channel binding but saw no offer of it. This server did offer it,
      // so an attacker must have removed the offer.
      throw new ProtocolError('SCRAM channel binding negotiation error');
    }
  }

  /**
   * Checks the client's proof in the client-final message. Returns the server-final message and the client's keys if
   * the proof is valid, and `refused` otherwise. Throws ProtocolError on a malformed message, a wrong nonce or a wrong
   * channel binding.
   */
  verify(clientFinal: Buffer): ScramOutcome {
    const match = /^(c=([A-Za-z0-9+/=]+),r=([\x21-\x2b\x2d-\x7e]+)),p=([A-Za-z0-9+/=]+)$/.exec(
      clientFinal.toString('utf8'),
    );
    if (!match || this.#fullNonce === '') throw new ProtocolError('malformed SCRAM message');
    const [, withoutProof, binding, nonce, proofText] = match as unknown as [string, string, string, string, string];
    const expected = Buffer.concat([
      Buffer.from(this.#gs2Header, 'utf8'),
      this.#usesChannelBinding && this.#channelBinding ? this.#channelBinding : Buffer.alloc(0),
    ]);
    if (!constantTimeEqual(Buffer.from(binding, 'base64'), expected))
      throw new ProtocolError('SCRAM channel binding check failed');
    if (!constantTimeEqual(Buffer.from(nonce, 'utf8'), Buffer.from(this.#fullNonce, 'utf8')))
      throw new ProtocolError('SCRAM nonce does not match');
    const proof = Buffer.from(proofText, 'base64');
    if (proof.length !== SCRAM_KEY_BYTES) throw new ProtocolError('malformed SCRAM message');
    const authMessage = `${this.#clientFirstBare},${this.#serverFirst},${withoutProof}`;
    const clientKey = xor(proof, hmac(this.#verifier.storedKey, authMessage));
    const isProofValid = constantTimeEqual(sha256(clientKey), this.#verifier.storedKey);
    if (!isProofValid || this.#isMock) return { kind: 'refused' };
    const signature = hmac(this.#verifier.serverKey, authMessage);
    return {
      kind: 'accepted',
      serverFinal: Buffer.from(`v=${signature.toString('base64')}`, 'utf8'),
      keys: { clientKey, serverKey: this.#verifier.serverKey },
    };
  }
}

function constantTimeEqual(a: Buffer, b: Buffer): boolean {
  return a.length === b.length && timingSafeEqual(a, b);
}
