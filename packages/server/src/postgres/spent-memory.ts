import { MessageChannel } from 'node:worker_threads';

/*
 * V8 collects all garbage each time that buffers of 64 MB have been made, and what the system hands out afresh costs more than to fill it. Where gigabytes flow through, the two took
 * a third of the time. So large buffers are given back as soon as they are spent.
 */

/** What is transferred to a closed port is detached and dropped ("message port post message steps" in the HTML standard). */
const { port1: nowhere } = new MessageChannel();
nowhere.close();

const disposables = new WeakSet<ArrayBufferLike>();

/** Frees the memory now: all views of it are empty afterwards. No other thread may be at work on it. Small buffers, which share Node's pool, are left alone. */
export function giveBack(memory: ArrayBufferLike): void {
  if (memory instanceof ArrayBuffer && memory.byteLength > Buffer.poolSize * 2) nowhere.postMessage(null, [memory]);
}

/** Says that nobody needs the memory behind this part of a stream but the stream's one reader. */
export function disposable(part: Buffer): Buffer {
  disposables.add(part.buffer);
  return part;
}

/** Follows the reader of a stream: who has come to the next memory is done with the one before. */
export class SpentMemory {
  #current: ArrayBufferLike | null = null;
  readonly #spent: ArrayBufferLike[] = [];

  reach({ buffer }: Buffer): void {
    if (buffer === this.#current || !disposables.has(buffer)) return;
    if (this.#current !== null) this.#spent.push(this.#current);
    this.#current = buffer;
  }

  /** To be called when nothing that was read earlier is on its way any more. */
  giveBack(): void {
    for (const memory of this.#spent.splice(0)) giveBack(memory);
  }
}
