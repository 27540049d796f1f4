// A minimal HTTP and HTTPS client for the cluster's JSON API.

import { get as httpGet } from 'node:http';
import { get as httpsGet } from 'node:https';
import { type Address, formatAddress } from '@understudy/core/routing';

const MAX_RESPONSE_BYTES = 4 * 1024 * 1024;

/** Plain HTTP, or HTTPS with the trusted CA certificates in PEM. If `ca` is null, Node.js's default CAs are used. */
export type ApiTransport = { readonly kind: 'http' } | { readonly kind: 'https'; readonly ca: string | null };

/** Fetches a JSON document without keeping the process alive. Rejects unless the status is 200. */
export function getJson(
  { host, port }: Address,
  path: string,
  timeoutMs: number,
  transport: ApiTransport,
  signal?: AbortSignal,
): Promise<unknown> {
  return new Promise((resolve, reject) => {
    const get = transport.kind === 'https' ? httpsGet : httpGet;
    const caOption = transport.kind === 'https' && transport.ca !== null ? { ca: transport.ca } : {};
    const request = get(
      { host, port, path, timeout: timeoutMs, ...caOption, ...(signal ? { signal } : {}) },
      response => {
        const chunks: Buffer[] = [];
        let bytes = 0;
        response.on('data', (chunk: Buffer) => {
          bytes += chunk.length;
          chunks.push(chunk);
          if (bytes > MAX_RESPONSE_BYTES) request.destroy(new Error('the answer is too long'));
        });
        response.on('error', reject);
        response.on('end', () => {
          if (response.statusCode !== 200)
            return reject(new Error(`${formatAddress({ host, port })}${path}: status ${response.statusCode}`));
          try {
            resolve(JSON.parse(Buffer.concat(chunks).toString('utf8')));
          } catch (error) {
            reject(error);
          }
        });
      },
    );
    request.on('socket', socket => socket.unref());
    request.on('timeout', () => request.destroy(new Error('no answer in time')));
    request.on('error', reject);
  });
}
