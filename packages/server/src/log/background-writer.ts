// Writes logs without waiting for a disk. A process that reports health must keep running while its disk is stalled.

import { SerialQueue } from '@understudy/os';
import { appendFile, fstatSync, rename, stat, writeToDescriptor } from '@understudy/os/fs';

/** Further text is dropped while this many characters wait for the disk. */
const MAX_BUFFERED_CHARS = 1024 * 1024;
/** A log file is rotated at this size. One old file is kept. */
const FILE_LIMIT_BYTES = 8 * 1024 * 1024;

// A write to a stalled disk occupies one of the four threads of Node.js's pool, which also resolves host names. With
// these queues, all logs together occupy at most two.
const fileQueue = new SerialQueue();
const outputQueue = new SerialQueue();

/** Buffers text and writes it in order. If text is lost, a line in its place says so. */
export class BackgroundWriter {
  readonly #queue: SerialQueue;
  readonly #append: (text: string) => Promise<void>;
  #buffer = '';
  #droppedChars = 0;
  #failure: string | null = null;

  constructor(queue: SerialQueue, append: (text: string) => Promise<void>) {
    this.#queue = queue;
    this.#append = append;
  }

  /** Returns at once, and never throws. */
  write(text: string): void {
    if (text === '') return;
    if (this.#buffer === '') void this.#queue.run(() => this.#flush());
    if (this.#buffer.length < MAX_BUFFERED_CHARS) this.#buffer += text;
    else this.#droppedChars += text.length;
  }

  async #flush(): Promise<void> {
    const note = (message: string): string => `\n${JSON.stringify({ level: 'warn', message })}\n`;
    const text = [
      this.#failure === null ? '' : note(`A part of this log is missing: ${this.#failure}`),
      this.#buffer,
      this.#droppedChars === 0 ? '' : note(`${this.#droppedChars} characters were dropped: the disk did not keep up`),
    ].join('');
    this.#buffer = '';
    this.#droppedChars = 0;
    this.#failure = await this.#append(text).then(
      () => null,
      (error: Error) => error.message,
    );
  }
}

export const rotatedLogPath = (path: string): string => `${path}.1`;

/** Returns a writer that appends to a private file and rotates it. Failed writes are reported on stderr. */
export function openLogFile(path: string): BackgroundWriter {
  return new BackgroundWriter(fileQueue, async text => {
    const size = (await stat(path).catch(() => null))?.size ?? 0;
    // If the rotation fails, the log keeps growing.
    if (size > FILE_LIMIT_BYTES) await rename(path, rotatedLogPath(path)).catch(() => undefined);
    await appendFile(path, text, { mode: 0o600 }).catch((error: Error) => {
      process.stderr.write(`${path} cannot be written: ${error.message}\n`);
      throw error;
    });
  });
}

/**
 * Makes stdout and stderr write in the background if they are files, which Node.js writes synchronously. Call
 * `flushLogs` before the process exits.
 */
export function writeOutputInBackground(): void {
  for (const stream of [process.stdout, process.stderr]) {
    if (!fstatSync(stream.fd).isFile()) continue;
    const writer = new BackgroundWriter(outputQueue, text => writeToDescriptor(stream.fd, text));
    // If Node.js refuses or ignores this method, the stream still writes, but synchronously.
    Reflect.set(stream, '_write', (chunk: Buffer, _encoding: string, done: () => void) => {
      writer.write(chunk.toString());
      done();
    });
  }
}

/** Resolves when everything that was logged so far has been written, or has failed. */
export async function flushLogs(): Promise<void> {
  await fileQueue.drain();
  await outputQueue.drain();
}
