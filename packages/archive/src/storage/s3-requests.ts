// Sends requests to an S3 service, with timeouts and retries. The SDK's own retries do not cover the body of a
// response, and reuse the connections or the credentials that have just failed.

import { Agent as HttpAgent } from 'node:http';
import { Agent as HttpsAgent } from 'node:https';
import { Readable } from 'node:stream';
import { backoffMs, type S3Address } from '@understudy/core/cluster';
import { sleep } from '@understudy/os';
import { createRegionProvider, toProxyEnv } from './aws-environment.ts';
import { S3Client, type S3ClientConfig } from './aws-sdk.ts';
import { sliceContent } from './storage.ts';

/** An attempt ends when no byte has moved for this long. The next attempt waits twice as long. */
const DEFAULT_STALL_TIMEOUT_MS = 15_000;
const MAX_ATTEMPTS = 6;
const MAX_STALLED_ATTEMPTS = 3;
const MIN_BACKOFF_MS = 100;
const SLICE_BYTES = 64 * 1024;
/** These statuses answer a request: no object, an existing one, an empty one, or an unsupported header. */
const FINAL_STATUSES = new Set([404, 412, 416, 501]);
/** The stores report expired or revoked credentials with one of these statuses. */
const CREDENTIALS_STATUSES = new Set([400, 401, 403]);

/** Returns the HTTP status of the response that caused an error of the SDK, or 0 if there was no response. */
export function httpStatus(error: unknown): number {
  return (error as { $metadata?: { httpStatusCode?: number } }).$metadata?.httpStatusCode ?? 0;
}

/** Returns true if the error says that the object must be restored from cold storage before it can be read. */
export const isColdObjectError = (error: unknown): boolean => (error as Error).name === 'InvalidObjectState';

interface SendOptions {
  readonly uploadBytes?: number;
  /** Returns true for an error that another attempt would only repeat. */
  readonly isRefusal?: (error: unknown) => boolean;
}

export class S3Requester {
  readonly #address: S3Address;
  readonly #stallTimeoutMs: number;
  readonly #agents: Readonly<Record<'httpAgent' | 'httpsAgent', HttpAgent>>;
  #region: NonNullable<S3ClientConfig['region']>;
  /** The provider that caches the credentials. If it is undefined, the next client looks them up again. */
  #credentials: S3ClientConfig['credentials'];
  #client: S3Client;

  constructor(address: S3Address, stallTimeoutMs: number = DEFAULT_STALL_TIMEOUT_MS) {
    this.#address = address;
    this.#stallTimeoutMs = stallTimeoutMs;
    // Only the agent's own timeout closes the connection to a proxy that does not answer the request for a tunnel.
    const timeout = stallTimeoutMs * 2 ** MAX_STALLED_ATTEMPTS;
    const options = { keepAlive: true, maxSockets: 50, timeout, proxyEnv: toProxyEnv(process.env) };
    this.#agents = { httpAgent: new HttpAgent(options), httpsAgent: new HttpsAgent(options) };
    this.#region = createRegionProvider(address);
    this.#client = this.#createClient(stallTimeoutMs, 0);
  }

  /** Repeats `request`, which must read the whole response, until it succeeds. Throws the last attempt's error. */
  async send<T>(
    request: (client: S3Client) => Promise<T>,
    { uploadBytes = 0, isRefusal }: SendOptions = {},
  ): Promise<T> {
    // The end of a large upload leaves the socket buffers unseen, which on a slow link looks like a stall.
    const maxStalls = uploadBytes > SLICE_BYTES ? MAX_ATTEMPTS : MAX_STALLED_ATTEMPTS;
    for (let attempt = 1, stalls = 0, client = this.#client; ; attempt += 1) {
      try {
        return await request(client);
      } catch (error) {
        const status = httpStatus(error);
        if (FINAL_STATUSES.has(status) || isColdObjectError(error)) throw error;
        if (CREDENTIALS_STATUSES.has(status)) this.#credentials = undefined;
        // The SDK also gives this name to the errors of a socket, which have a code.
        if (error instanceof Error && error.name === 'TimeoutError' && !('code' in error)) stalls += 1;
        const { systemClockOffset } = client.config;
        this.#closeIdleConnections();
        this.#client = this.#createClient(this.#stallTimeoutMs, systemClockOffset);
        if (attempt === MAX_ATTEMPTS || stalls === maxStalls || isRefusal?.(error)) throw error;
        client = this.#createClient(this.#stallTimeoutMs * 2 ** stalls, systemClockOffset);
        await sleep(backoffMs(attempt - 1, MIN_BACKOFF_MS, Infinity));
      }
    }
  }

  /** A firewall that has forgotten one connection has probably forgotten the others too. */
  #closeIdleConnections(): void {
    for (const { freeSockets } of Object.values(this.#agents))
      for (const socket of Object.values(freeSockets).flat()) socket?.destroy();
  }

  /** @param systemClockOffset The error of this machine's clock in milliseconds, as the SDK has measured it. */
  #createClient(timeoutMs: number, systemClockOffset: number): S3Client {
    const { endpoint, pathStyle } = this.#address;
    const config = {
      forcePathStyle: pathStyle,
      region: this.#region,
      followRegionRedirects: true,
      maxAttempts: 1,
      systemClockOffset,
      // The credential providers get this option, without which they read ~/.aws only once in a process.
      ignoreCache: true,
      // Send checksums only where they are required. Some S3-compatible services do not support the SDK's newer
      // checksums, and would store them as part of the object. Each upload has a Content-MD5 instead.
      requestChecksumCalculation: 'WHEN_REQUIRED',
      responseChecksumValidation: 'WHEN_REQUIRED',
      requestHandler: { connectionTimeout: timeoutMs, socketTimeout: timeoutMs, ...this.#agents },
      ...(endpoint !== null && { endpoint }),
      ...(this.#credentials !== undefined && { credentials: this.#credentials }),
    } as const;
    const client = new S3Client(config);
    this.#credentials ??= client.config.credentials;
    // The SDK forgets the region to which it was redirected. This step runs before the SDK parses a response.
    client.middlewareStack.add(
      next => async args => {
        const result = await next(args);
        const { statusCode, headers } = result.response as { statusCode: number; headers: Record<string, string> };
        const region = headers['x-amz-bucket-region'];
        if ((statusCode === 301 || statusCode === 400) && region && region !== this.#region) {
          this.#region = region;
          this.#client = this.#createClient(this.#stallTimeoutMs, client.config.systemClockOffset);
        }
        return result;
      },
      { step: 'deserialize', priority: 'low' },
    );
    // Each completed write restarts the socket's timeout. This step runs after the whole body has been signed.
    client.middlewareStack.add(
      next => args => {
        const request = args.request as { body?: unknown };
        if (Buffer.isBuffer(request.body)) request.body = Readable.from(sliceContent(request.body, SLICE_BYTES));
        return next(args);
      },
      { step: 'deserialize' },
    );
    return client;
  }
}
