// Follows a log file that is rotated to `.1`, by renaming it or by copying and truncating it.

import { buffer } from 'node:stream/consumers';
import { nullIfMissing } from '@understudy/os';
import { open } from '@understudy/os/fs';
import { readLogSize } from '@understudy/postgres/instance';

const NEWLINE = 0x0a;
/** The most that is read at once. The agent rotates a log at half of this size. */
const MAX_READ_BYTES = 32 * 1024 ** 2;

export class LogReader {
  readonly #path: string;
  readonly #initialLines: number;
  /** The position after the last complete line that was returned. Null before the first read. */
  #offset: number | null = null;

  constructor(path: string, initialLines: number) {
    this.#path = path;
    this.#initialLines = initialLines;
  }

  /** The first call returns the last `initialLines` lines, and each later call the lines that were added. */
  async readNewLines(): Promise<readonly string[]> {
    const size = await readLogSize(this.#path);
    const previous = this.#offset;
    const wasRotated = previous !== null && size < previous;
    const start = previous === null ? Math.max(0, size - MAX_READ_BYTES) : wasRotated ? 0 : previous;
    const current = await readFrom(this.#path, start);
    const complete = current.subarray(0, current.lastIndexOf(NEWLINE) + 1);
    this.#offset = start + complete.length;
    const lines = toLines(complete);
    const needsRotated = wasRotated || (previous === null && lines.length < this.#initialLines);
    const all = needsRotated ? [...toLines(await readFrom(`${this.#path}.1`, previous ?? 0)), ...lines] : lines;
    return previous === null ? all.slice(Math.max(0, all.length - this.#initialLines)) : all;
  }
}

const toLines = (bytes: Buffer): string[] =>
  bytes.length === 0 ? [] : bytes.toString().replace(/\n$/, '').split('\n');

/** A member that has not started yet has no log. */
async function readFrom(path: string, start: number): Promise<Buffer> {
  const file = await open(path).catch(nullIfMissing);
  return file ? await buffer(file.createReadStream({ start, end: start + MAX_READ_BYTES })) : Buffer.alloc(0);
}
