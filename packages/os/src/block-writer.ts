// Double-buffered file writing, used for the large files of a base backup.

import { ConsumedBufferTracker } from './buffer-release.ts';
import type { FileHandle } from './fs.ts';

/** Every write is a round trip through the thread pool, so small chunks are batched into blocks of this size. */
const BLOCK_BYTES = 1024 * 1024;

/** Start writeback after this many bytes. Otherwise the disk would sit idle until the final sync. */
const WRITEBACK_BYTES = 64 * 1024 * 1024;

/** Writes files one after another in large blocks. One block is being written while the next is being filled. */
export class BlockWriter {
  #file: FileHandle | null = null;
  #fillBuffer: Buffer = Buffer.allocUnsafe(BLOCK_BYTES);
  #writeBuffer: Buffer = Buffer.allocUnsafe(BLOCK_BYTES);
  #filledBytes = 0;
  readonly #consumedBuffers = new ConsumedBufferTracker();
  /** The write in progress, or the last one if it has finished. */
  #pendingWrite: Promise<void> = Promise.resolve();

  #unsyncedBytes = 0;
  /**
   * The fdatasync in progress, or null. If the sync fails, its promise stays here so that end() reports the failure.
   * The kernel reports a lost write only once, so a later sync would succeed and hide it.
   */
  #pendingSync: Promise<void> | null = null;

  /** Directs further writes to this file. Call waitForPendingIo for the previous file first. */
  begin(file: FileHandle): void {
    this.#file = file;
    this.#filledBytes = 0;
    this.#pendingWrite = Promise.resolve();
  }

  /** Appends data, which the caller must not modify afterwards. Rejects if an earlier write failed. */
  async write(data: Buffer): Promise<void> {
    this.#consumedBuffers.advanceTo(data);
    if (data.length >= BLOCK_BYTES) {
      if (this.#filledBytes > 0) await this.#flush();
      return await this.#startWrite(data);
    }
    for (let start = 0; start < data.length;) {
      const copied = data.copy(this.#fillBuffer, this.#filledBytes, start);
      this.#filledBytes += copied;
      start += copied;
      if (this.#filledBytes === BLOCK_BYTES) await this.#flush();
    }
  }

  /** Flushes the last block, and resolves when everything has been written. */
  async end(): Promise<void> {
    await this.#flush();
    await this.#pendingWrite;
    await this.#pendingSync;
  }

  /** Resolves when no write or sync is in progress, whether or not it succeeded. Only then may the file be closed. */
  async waitForPendingIo(): Promise<void> {
    await Promise.allSettled([this.#pendingWrite, this.#pendingSync]);
  }

  async #flush(): Promise<void> {
    const [block, bytes] = [this.#fillBuffer, this.#filledBytes];
    await this.#startWrite(block.subarray(0, bytes));
    this.#fillBuffer = this.#writeBuffer;
    this.#writeBuffer = block;
    this.#filledBytes = 0;
  }

  /** Waits for the previous write to finish, then starts writing `block`. Does not wait for the new write. */
  async #startWrite(block: Buffer): Promise<void> {
    await this.#pendingWrite;
    this.#consumedBuffers.freeConsumed();
    this.#pendingWrite = this.#file === null ? Promise.resolve() : writeAll(this.#file, block);
    // A write error is thrown by the next call that awaits the write. Until then, this empty handler keeps Node.js from
    // reporting an unhandled rejection.
    this.#pendingWrite.catch(() => undefined);
    this.#unsyncedBytes += block.length;
    if (this.#file === null || this.#pendingSync !== null || this.#unsyncedBytes < WRITEBACK_BYTES) return;
    this.#unsyncedBytes = 0;
    this.#pendingSync = this.#file.datasync().then(() => void (this.#pendingSync = null));
    this.#pendingSync.catch(() => undefined);
  }
}

/**
 * Writes the whole block, in one system call unless the kernel accepts only part of it. `writeFile` would split the
 * block into many calls.
 */
async function writeAll(file: FileHandle, block: Buffer): Promise<void> {
  for (let writtenBytes = 0; writtenBytes < block.length;)
    writtenBytes += (await file.write(block, writtenBytes)).bytesWritten;
}
