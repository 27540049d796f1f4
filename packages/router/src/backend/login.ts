// The client side of the startup and authentication exchange with a server. This module does no I/O.

import { randomBytes } from 'node:crypto';
import {
  type BackendCancelKey,
  BackendMessageType,
  backend,
  computeMd5Response,
  type ErrorFields,
  frontend,
  ProtocolError,
  readErrorFields,
  SCRAM_SHA_256,
  SCRAM_SHA_256_PLUS,
  ScramClient,
  type ScramCredential,
  type ScramSaltAndIterations,
} from '@understudy/wire';

/** Thrown when the server rejects a login. `fields` holds the server's ErrorResponse. */
export class LoginRefused extends Error {
  override readonly name = 'LoginRefused';
  readonly fields: ErrorFields;

  constructor(fields: ErrorFields) {
    super(fields.message);
    this.fields = fields;
  }
}

export const noChannelBindingError = (): LoginRefused =>
  new LoginRefused({
    severity: 'FATAL',
    code: '28000',
    message: 'channel_binding=require needs TLS and a login with SCRAM-SHA-256-PLUS, which the server did not offer',
  });

/**
 * SQLSTATEs for: wrong password, role or address not allowed to log in, database not accepting connections, no
 * CONNECT privilege, and a database that was dropped or renamed.
 */
const LOGIN_REVOKED_CODES: ReadonlySet<string> = new Set(['28P01', '28000', '55000', '42501', '3D000']);

/** True if a working server does not admit this role with this credential. */
export const isLoginRevoked = (error: unknown): boolean =>
  error instanceof LoginRefused && LOGIN_REVOKED_CODES.has(error.fields.code);

/**
 * The proof for a login to a server. `md5` holds the role's stored hash. `none` is for a client that authenticated with
 * a certificate: the server must then recognize the router by its certificate or by the Unix socket.
 */
export type BackendCredential =
  ScramCredential | { readonly kind: 'md5'; readonly hash: string } | { readonly kind: 'none' };

export type LoginStep =
  { readonly kind: 'send'; readonly bytes: Buffer } | { readonly kind: 'wait' } | { readonly kind: 'ready' };

const WAIT: LoginStep = { kind: 'wait' };

/**
 * State machine for one login to a server, with SCRAM-SHA-256, MD5 or trust authentication. Pass each server message
 * to `handleMessage` until the result is `ready`. Throws LoginRefused or ProtocolError on failure.
 */
export class BackendLogin {
  readonly parameters: Map<string, string> = new Map();
  cancelKey: BackendCancelKey | null = null;
  readonly #credential: BackendCredential;
  readonly #channelBinding: Buffer | null;
  #scramClient: ScramClient | null = null;
  #scramState: 'none' | 'in-progress' | 'verified' = 'none';

  /** With `channelBinding`, only SCRAM-SHA-256-PLUS is accepted. */
  constructor(credential: BackendCredential, channelBinding: Buffer | null = null) {
    this.#channelBinding = channelBinding;
    this.#credential = credential;
  }

  get #scram(): ScramClient {
    const credential = this.#credential;
    if (credential.kind === 'md5' || credential.kind === 'none')
      throw new LoginRefused({
        severity: 'FATAL',
        code: '28000',
        message: 'the server asks the router for a SCRAM password, but the client logged in with another method',
        hint: "Put the access rules with md5 and cert before those that match the router's address.",
      });
    this.#scramClient ??= new ScramClient(credential, randomBytes(18).toString('base64'), this.#channelBinding);
    return this.#scramClient;
  }

  /**
   * The salt of the role's stored verifier. Null if the server requires no password or has not sent its challenge yet.
   */
  get salt(): ScramSaltAndIterations | null {
    return this.#scramClient?.saltAndIterations ?? null;
  }

  handleMessage(type: number, frame: Buffer): LoginStep {
    switch (type) {
      case BackendMessageType.authentication:
        return this.#handleAuthentication(frame);
      case BackendMessageType.parameterStatus: {
        const { name, value } = backend.readParameterStatus(frame);
        this.parameters.set(name, value);
        return WAIT;
      }
      case BackendMessageType.backendKeyData:
        this.cancelKey = backend.readBackendKeyData(frame);
        return WAIT;
      case BackendMessageType.negotiateProtocolVersion:
      case BackendMessageType.noticeResponse:
        return WAIT;
      case BackendMessageType.errorResponse:
        throw new LoginRefused(readErrorFields(frame));
      case BackendMessageType.readyForQuery:
        if (this.#channelBinding !== null && this.#scramState !== 'verified') throw noChannelBindingError();
        return { kind: 'ready' };
      default:
        throw new ProtocolError(`message ${String.fromCharCode(type)} during the login`);
    }
  }

  #handleAuthentication(frame: Buffer): LoginStep {
    const request = backend.readAuthentication(frame);
    const mechanism = this.#channelBinding === null ? SCRAM_SHA_256 : SCRAM_SHA_256_PLUS;
    switch (request.kind) {
      case 'ok':
        if (this.#scramState === 'in-progress') throw new ProtocolError('the server skipped its proof');
        return WAIT;
      case 'sasl':
        if (!request.mechanisms.includes(mechanism)) throw new ProtocolError(`the server offers no ${mechanism}`);
        this.#scramState = 'in-progress';
        return {
          kind: 'send',
          bytes: frontend.encodeSaslInitialResponse(mechanism, this.#scram.clientFirstMessage()),
        };
      case 'saslContinue':
        return { kind: 'send', bytes: frontend.encodeSaslResponse(this.#scram.respond(request.data)) };
      case 'saslFinal':
        this.#scram.finish(request.data);
        this.#scramState = 'verified';
        return WAIT;
      default: {
        if (this.#channelBinding !== null) throw noChannelBindingError();
        // A password is never downgraded to MD5 at a server's request.
        if (request.kind !== 'md5' || this.#credential.kind !== 'md5')
          throw new ProtocolError('the server asks for an authentication other than SCRAM-SHA-256');
        const response = computeMd5Response(this.#credential.hash, request.salt);
        return { kind: 'send', bytes: frontend.encodeSaslResponse(response) };
      }
    }
  }
}

/** SQLSTATEs of a server that is starting or stopping. A retry may succeed. */
const TRANSIENT_LOGIN_ERRORS: ReadonlySet<string> = new Set(['57P01', '57P02', '57P03']);

/** True if a server that is neither starting nor stopping has refused a login. */
export const isLoginRefusedForGood = (error: unknown): boolean =>
  error instanceof LoginRefused && !TRANSIENT_LOGIN_ERRORS.has(error.fields.code);
