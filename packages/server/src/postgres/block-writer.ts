import type { FileHandle } from 'node:fs/promises';
import { SpentMemory } from './spent-memory.ts';

/** Each write is a way through the thread pool and back: what comes in small pieces goes on in blocks of this size. */
const BLOCK_BYTES = 1024 * 1024;

/** The disk is set to work after so many bytes. Else it would rest until the end, when everything is synced. */
const WRITEBACK_BYTES = 64 * 1024 * 1024;

/** Writes one file after the other in large blocks, one of which is on its way while the next one is filled. */
export class BlockWriter {
  #file: FileHandle | null = null;
  #filling: Buffer = Buffer.allocUnsafe(BLOCK_BYTES);
  #writing: Buffer = Buffer.allocUnsafe(BLOCK_BYTES);
  #filledBytes = 0;
  readonly #spent = new SpentMemory();
  /** Settles when the block under way is written. */
  #written: Promise<void> = Promise.resolve();

  #unsyncedBytes = 0;
  /** Null: none is under way. One that failed stays: the system tells of a lost write only once. */
  #syncing: Promise<void> | null = null;

  /** What is written from here on is for this file. The one before it must have settled. */
  begin(file: FileHandle): void {
    this.#file = file;
    this.#filledBytes = 0;
    this.#written = Promise.resolve();
  }

  /** Takes what there is; nobody may change it any more. Rejects with what an earlier write failed with. */
  async write(data: Buffer): Promise<void> {
    this.#spent.reach(data);
    if (data.length >= BLOCK_BYTES) {
      if (this.#filledBytes > 0) await this.#send();
      return await this.#sendNext(data);
    }
    for (let start = 0; start < data.length; ) {
      const copied = data.copy(this.#filling, this.#filledBytes, start);
      this.#filledBytes += copied;
      start += copied;
      if (this.#filledBytes === BLOCK_BYTES) await this.#send();
    }
  }

  /** Resolves when everything is written. */
  async end(): Promise<void> {
    await this.#send();
    await this.#written;
    await this.#syncing;
  }

  /** Resolves when nothing is under way any more, whatever became of it: only then may the file be closed. */
  async settle(): Promise<void> {
    await Promise.allSettled([this.#written, this.#syncing]);
  }

  async #send(): Promise<void> {
    const [block, bytes] = [this.#filling, this.#filledBytes];
    await this.#sendNext(block.subarray(0, bytes));
    this.#filling = this.#writing;
    this.#writing = block;
    this.#filledBytes = 0;
  }

  /** Resolves when it is on its way. */
  async #sendNext(block: Buffer): Promise<void> {
    await this.#written;
    this.#spent.giveBack();
    this.#written = this.#file === null ? Promise.resolve() : writeAll(this.#file, block);
    // Whoever waits for it next is told; until then nobody listens.
    this.#written.catch(() => undefined);
    this.#unsyncedBytes += block.length;
    if (this.#file === null || this.#syncing !== null || this.#unsyncedBytes < WRITEBACK_BYTES) return;
    this.#unsyncedBytes = 0;
    this.#syncing = this.#file.datasync().then(() => void (this.#syncing = null));
    this.#syncing.catch(() => undefined);
  }
}

/** In one call, unless the disk takes less: `writeFile` would make many of it. */
async function writeAll(file: FileHandle, block: Buffer): Promise<void> {
  for (let done = 0; done < block.length; ) done += (await file.write(block, done)).bytesWritten;
}
