// A running script of the ledger test. It reads a token from each line of its input, stores it, and prints one line
// with the outcome.

import type { ChildProcess } from 'node:child_process';
import { createInterface } from 'node:readline';

/** Longer than any fault lasts. */
const TIMEOUT_MS = 60_000;

export class Script {
  readonly #spawn: () => ChildProcess;
  #running: { readonly child: ChildProcess; readonly lines: AsyncIterator<string> } | null = null;

  constructor(spawn: () => ChildProcess) {
    this.#spawn = spawn;
  }

  /** Starts the script if it has been stopped. A script that has crashed or hung fails each write until `stop`. */
  async write(token: string): Promise<string> {
    const { child, lines } = (this.#running ??= this.#start());
    const timer = setTimeout(() => child.kill('SIGKILL'), TIMEOUT_MS);
    child.stdin!.write(`${token}\n`);
    const { done, value } = await lines.next();
    clearTimeout(timer);
    if (done) return child.killed ? 'hung' : 'crashed';
    return value.trim();
  }

  stop(): void {
    this.#running?.child.kill('SIGKILL');
    this.#running = null;
  }

  #start(): { child: ChildProcess; lines: AsyncIterator<string> } {
    const child = this.#spawn();
    child.stdin!.on('error', () => undefined);
    return { child, lines: createInterface(child.stdout!)[Symbol.asyncIterator]() };
  }
}
