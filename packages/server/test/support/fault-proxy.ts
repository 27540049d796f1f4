// An HTTP proxy that fails requests in the ways of a real network and a real object store.

import { once } from 'node:events';
import { createServer, request as forward, type IncomingMessage, type ServerResponse } from 'node:http';
import type { AddressInfo } from 'node:net';
import { buffer } from 'node:stream/consumers';
import { sleep } from '@understudy/os';
import { sliceContent } from '../../../archive/src/storage/storage.ts';

/** With the first three, the server never sees the request. With the others, it has performed the request. */
export const FAULTS = [
  'stall',
  'reset',
  '503',
  'lose-response',
  'reset-response',
  'stall-in-body',
  'reset-in-body',
] as const;
/** `slow` moves the bodies at 64 KB in 20 ms. */
type Fault = (typeof FAULTS)[number] | 'slow';

export class FaultProxy {
  /** Called once for each request. */
  chooseFault: (request: IncomingMessage) => Fault | undefined = () => undefined;
  readonly #upstreamPort: number;
  readonly #server = createServer((request, response) => {
    this.#handle(request, response).catch(() => response.destroy());
  });

  constructor(upstreamPort: number) {
    this.#upstreamPort = upstreamPort;
  }

  /** Returns the proxy's URL. */
  async listen(): Promise<string> {
    await once(this.#server.listen(0, '127.0.0.1'), 'listening');
    return `http://127.0.0.1:${(this.#server.address() as AddressInfo).port}`;
  }

  close(): void {
    this.#server.close().closeAllConnections();
  }

  async #handle(request: IncomingMessage, response: ServerResponse): Promise<unknown> {
    const fault = this.chooseFault(request);
    const { method, url: path, headers, socket } = request;
    if (fault === 'stall') return;
    if (fault === 'reset') return socket.resetAndDestroy();
    const throttle = async (chunk: Buffer): Promise<Buffer> => {
      if (fault === 'slow') await sleep((20 * chunk.length) / 65_536);
      return chunk;
    };
    const sent = await buffer(request.map(throttle));
    if (fault === '503') return response.writeHead(503).end('<html>Service Unavailable</html>');
    const upstream = forward({ host: '127.0.0.1', port: this.#upstreamPort, method, path, headers });
    upstream.on('error', () => undefined);
    const [answer] = (await once(upstream.end(sent), 'response')) as [IncomingMessage];
    const body = await buffer(answer);
    if (fault === 'lose-response') return;
    if (fault === 'reset-response') return socket.resetAndDestroy();
    response.writeHead(answer.statusCode!, answer.headers);
    if (fault === 'stall-in-body' || fault === 'reset-in-body')
      return response.write(body.subarray(0, body.length / 2), () => fault === 'reset-in-body' && socket.destroy());
    for (const slice of sliceContent(body, 65_536)) response.write(await throttle(slice));
    return response.end();
  }
}
