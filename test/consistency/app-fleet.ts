// Starts several application processes that use the in-process client, and sends them requests.

import { type ChildProcess, fork } from 'node:child_process';
import { fileURLToPath } from 'node:url';
import type { AppRequest, AppResponse } from './app-messages.ts';

/**
 * Several processes of one application, each with its own pool. They share only the tokens that callers pass between
 * them.
 */
export class AppFleet {
  readonly #processes: readonly ChildProcess[];
  readonly #pending = new Map<number, (response: AppResponse) => void>();
  #lastId = 0;

  constructor(size: number, connectionString: string) {
    const program = fileURLToPath(new URL('app-process.ts', import.meta.url));
    const execArgv = ['--import', 'tsx', '--conditions=source'];
    this.#processes = Array.from({ length: size }, () => fork(program, [connectionString], { execArgv }));
    for (const child of this.#processes) {
      child.on('message', (response: AppResponse) => {
        this.#pending.get(response.id)?.(response);
        this.#pending.delete(response.id);
      });
      child.once('exit', code => this.#failAll(`a process of the application ended with ${code}`));
    }
  }

  get size(): number {
    return this.#processes.length;
  }

  /** Sends a request to one process and resolves with its response. Never rejects. */
  sendRequest(index: number, request: Omit<AppRequest, 'id'>): Promise<AppResponse> {
    const id = ++this.#lastId;
    return new Promise(resolve => {
      this.#pending.set(id, resolve);
      this.#processes[index]?.send({ id, ...request } satisfies AppRequest);
    });
  }

  async stop(): Promise<void> {
    const running = this.#processes.filter(child => child.exitCode === null && child.signalCode === null);
    await Promise.all(
      running.map(child => {
        const ended = new Promise(resolve => child.once('exit', resolve));
        child.disconnect();
        return ended;
      }),
    );
  }

  #failAll(message: string): void {
    for (const [id, settle] of this.#pending) settle({ id, rows: [], error: { code: '', message }, token: null });
    this.#pending.clear();
  }
}
