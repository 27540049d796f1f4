// Sends requests to an S3 service, with timeouts and retries. The SDK's own retries do not cover the body of a
// response, and reuse the connections and the credentials that have just failed.

import { Agent as HttpAgent } from 'node:http';
import { Agent as HttpsAgent } from 'node:https';
import { Readable } from 'node:stream';
import { S3Client } from '@aws-sdk/client-s3';
import { backoffMs } from '@understudy/core/cluster';
import { sleep } from '@understudy/os';
import type { S3Address } from './s3-address.ts';
import { sliceContent } from './storage.ts';

/** An attempt ends when no byte has moved for this long. The next attempt waits twice as long. */
const DEFAULT_STALL_TIMEOUT_MS = 15_000;
const MAX_ATTEMPTS = 6;
const MAX_STALLED_ATTEMPTS = 3;
const MIN_BACKOFF_MS = 100;
const SLICE_BYTES = 64 * 1024;
const AGENT_OPTIONS = { keepAlive: true, maxSockets: 50 };

/** Returns the HTTP status of the response that caused an error of the SDK, or null if there was no response. */
export function httpStatus(error: unknown): number | null {
  return (error as { $metadata?: { httpStatusCode?: number } }).$metadata?.httpStatusCode ?? null;
}

export class S3Requester {
  readonly #address: S3Address;
  readonly #stallTimeoutMs: number;
  readonly #agents = { httpAgent: new HttpAgent(AGENT_OPTIONS), httpsAgent: new HttpsAgent(AGENT_OPTIONS) };
  #client: S3Client;

  constructor(address: S3Address, stallTimeoutMs: number = DEFAULT_STALL_TIMEOUT_MS) {
    this.#address = address;
    this.#stallTimeoutMs = stallTimeoutMs;
    this.#client = this.#createClient(stallTimeoutMs, 0);
  }

  /** Repeats `request`, which must read the whole response, until it succeeds. Throws the last attempt's error. */
  async send<T>(request: (client: S3Client) => Promise<T>, uploadBytes = 0): Promise<T> {
    // The end of a large upload leaves the socket buffers unseen, which on a slow link looks like a stall.
    const maxStalls = uploadBytes > SLICE_BYTES ? MAX_ATTEMPTS : MAX_STALLED_ATTEMPTS;
    for (let attempt = 1, stalls = 0, client = this.#client; ; attempt += 1) {
      try {
        return await request(client);
      } catch (error) {
        const status = httpStatus(error);
        if (status === 404 || status === 412 || status === 501) throw error;
        // The SDK also gives this name to the errors of a socket, which have a code.
        if (error instanceof Error && error.name === 'TimeoutError' && !('code' in error)) stalls += 1;
        const { systemClockOffset } = client.config;
        this.#closeIdleConnections();
        this.#client = this.#createClient(this.#stallTimeoutMs, systemClockOffset);
        if (attempt === MAX_ATTEMPTS || stalls === maxStalls) throw error;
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
    const region = this.#address.region ?? (endpoint === null ? null : (process.env['AWS_REGION'] ?? 'us-east-1'));
    const config = {
      forcePathStyle: pathStyle,
      maxAttempts: 1,
      systemClockOffset,
      // The credential providers get this option, without which they read ~/.aws only once in a process.
      ignoreCache: true,
      // Send checksums only where they are required. Some S3-compatible services do not support the SDK's newer
      // checksums, and would store them as part of the object. The checksums are not needed, because `create` verifies
      // each new object by reading it back.
      requestChecksumCalculation: 'WHEN_REQUIRED',
      responseChecksumValidation: 'WHEN_REQUIRED',
      requestHandler: { connectionTimeout: timeoutMs, socketTimeout: timeoutMs, ...this.#agents },
      ...(endpoint !== null && { endpoint }),
      ...(region !== null && { region }),
    } as const;
    const client = new S3Client(config);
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
