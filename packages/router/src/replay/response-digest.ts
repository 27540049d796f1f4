// Checksums of responses. Transaction replay compares them to verify that the new server returns what the client has
// already received.

import { crc32 } from 'node:zlib';
import { BackendMessageType, type RangeList, readErrorFields } from '@understudy/wire';
import { STATEMENT_NAME_PREFIX } from '../backend/query-text-cache.ts';

/** A statement may get another name in a replay. */
const BACKEND_STATEMENT_NAME = new RegExp(`"${STATEMENT_NAME_PREFIX}\\w+"`);

/** A checksum of a response that does not depend on how its bytes were split into chunks. */
export class ResponseDigest {
  #crc = 0;
  /** Number of bytes added so far. */
  bytes = 0;
  #chunk: Buffer | null = null;
  #start = 0;
  #end = 0;

  add(chunk: Buffer, start: number = 0, end: number = chunk.length): void {
    this.bytes += end - start;
    // Adjacent ranges are checksummed in one call.
    if (this.#chunk !== chunk || this.#end !== start) {
      this.#flushRange();
      this.#chunk = chunk;
      this.#start = start;
    }
    this.#end = end;
  }

  /**
   * The digest: the length and the CRC-32. Equal responses have equal digests, and different responses almost never do.
   */
  get value(): string {
    this.#flushRange();
    return `${this.bytes}:${this.#crc}`;
  }

  #flushRange(): void {
    if (this.#chunk !== null) this.#crc = crc32(this.#chunk.subarray(this.#start, this.#end), this.#crc);
    this.#chunk = null;
  }
}

/**
 * Adds an error's SQLSTATE and message to the digest. Other fields, such as the source location, may differ between
 * servers.
 */
export function addErrorToDigest(digest: ResponseDigest, chunk: Buffer, start: number, end: number): void {
  const { code, message } = readErrorFields(chunk, start, end);
  digest.add(Buffer.from(`${code} ${message.replace(BACKEND_STATEMENT_NAME, '')}`));
}

/** Returns the `ResponseDigest` of a complete response without an error. Each range must hold whole messages. */
export function digestResponse(ranges: RangeList | null): string {
  let [crc, bytes] = [0, 0];
  for (let range = ranges; range !== null; range = range.next) {
    const { chunk, end } = range;
    for (let from = range.start, to = from; from < end; from = to) {
      while (to < end && chunk[to] !== BackendMessageType.noticeResponse) to += 1 + chunk.readInt32BE(to + 1);
      crc = crc32(chunk.subarray(from, to), crc);
      bytes += to - from;
      if (to < end) to += 1 + chunk.readInt32BE(to + 1);
    }
  }
  return `${bytes}:${crc}`;
}
