// The HTTP client of the workloads. It keeps cookies as a browser does, and never retries a request.

import { request } from 'node:http';
import { text } from 'node:stream/consumers';

/** Longer than the router holds a statement while it waits for a primary. */
const TIMEOUT_MS = 60_000;

export class HttpClient {
  /** Sent with every request. */
  readonly headers: Record<string, string> = {};
  readonly cookies: Map<string, string> = new Map();
  readonly #port: number;

  constructor(port: number) {
    this.#port = port;
  }

  get(path: string): Promise<string> {
    return this.#send('GET', path, {}, '');
  }

  postForm(path: string, fields: Readonly<Record<string, string>>): Promise<string> {
    const body = new URLSearchParams(fields).toString();
    return this.#send('POST', path, { 'content-type': 'application/x-www-form-urlencoded' }, body);
  }

  sendJson(method: 'POST' | 'PUT' | 'PATCH', path: string, body: object): Promise<string> {
    return this.#send(method, path, { 'content-type': 'application/json' }, JSON.stringify(body));
  }

  /** Returns the response's body, without following a redirect. Rejects if the status is 400 or above. */
  #send(method: string, path: string, headers: Record<string, string>, body: string): Promise<string> {
    const cookie = [...this.cookies].map(([name, value]) => `${name}=${value}`).join('; ');
    return new Promise((resolve, reject) => {
      const options = {
        host: '127.0.0.1',
        port: this.#port,
        method,
        path,
        headers: { ...this.headers, ...headers, cookie },
        // A connection for each request: a server may close an idle one just as it is reused, which fails the request.
        agent: false,
        signal: AbortSignal.timeout(TIMEOUT_MS),
      };
      request(options, response => {
        for (const line of response.headers['set-cookie'] ?? []) {
          const [, name = '', value = ''] = /^([^=]*)=([^;]*)/.exec(line) ?? [];
          this.cookies.set(name, value);
        }
        const status = response.statusCode ?? 0;
        const fail = (answer: string): void =>
          reject(new Error(`${method} ${path}: ${status} ${answer.slice(0, 500)}`));
        text(response).then(status < 400 ? resolve : fail, reject);
      })
        .on('error', reject)
        .end(body);
    });
  }
}
