// A minimal `fetch` on top of node:http and node:https, with support for a custom certificate authority.

import { request as plainRequest } from 'node:http';
import { request as secureRequest } from 'node:https';
import { Readable } from 'node:stream';
import { closeIfPeerIsLost } from '@understudy/os/lost-peers';

/** The subset of `fetch` that the API client needs. */
export type Fetch = (url: string, init: FetchInit) => Promise<Response>;

export interface FetchInit {
  readonly method?: string;
  readonly headers: Readonly<Record<string, string>>;
  readonly body?: string;
  readonly signal: AbortSignal;
}

/** Statuses for which a Response must not have a body, not even an empty one. */
const NO_BODY_STATUSES: ReadonlySet<number> = new Set([204, 205, 304]);

/**
 * Returns a `fetch` that trusts only the certificate authority `ca` (PEM), or the system's authorities if `ca` is null.
 * Node's built-in fetch is not used for two reasons. It has no option for a custom authority. It also compiles its HTTP
 * parser on first use, which takes longer than most CLI commands do in total.
 */
export function createFetchWithCa(ca: string | null): Fetch {
  return (url, { method = 'GET', headers, body, signal }) => {
    const request = url.startsWith('https:') ? secureRequest : plainRequest;
    return new Promise((resolve, reject) => {
      // Without Content-Length, servers ignore the body of methods that rarely have one, such as DELETE.
      const lengthHeader = body === undefined ? {} : { 'content-length': String(Buffer.byteLength(body)) };
      const outgoing = request(
        url,
        { method, headers: { ...headers, ...lengthHeader }, ...(ca !== null && { ca }), signal },
        response => {
          const status = response.statusCode ?? 0;
          // Node's and the DOM's ReadableStream types differ, but both are byte streams.
          const stream = NO_BODY_STATUSES.has(status)
            ? null
            : (Readable.toWeb(response) as unknown as ReadableStream<Uint8Array>);
          resolve(
            new Response(stream, { status, headers: { 'content-type': response.headers['content-type'] ?? '' } }),
          );
        },
      );
      outgoing.once('socket', socket => closeIfPeerIsLost(socket));
      outgoing.once('error', error => reject(signal.aborted ? signal.reason : error));
      outgoing.end(body);
    });
  };
}
