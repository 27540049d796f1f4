// The reusable output buffer into which a fingerprint (a statement's normalized text without literals) is written.

import { decodeUtf8 } from '../syntax/utf8.ts';

/** The size in bytes of the longest fingerprint that is parsed as a whole. */
export const MAX_FINGERPRINT_BYTES = 65_536;
/** The limit for a fingerprint that is parsed by statement. Other clients wait while it is classified. */
export const MAX_SCRIPT_FINGERPRINT_BYTES = 1_048_576;

/** Holds the bytes of the current fingerprint. The buffer is reused and grows up to `maxBytes`. */
export class FingerprintBuffer {
  /** The fingerprint is `bytes[0..length)`. */
  bytes: Uint8Array = new Uint8Array(1024);
  length = 0;
  /** True if the fingerprint exceeds the size limit. `length` is then 0. */
  tooLong = false;
  readonly #maxBytes: number;

  constructor(maxBytes: number = MAX_FINGERPRINT_BYTES) {
    this.#maxBytes = maxBytes;
  }

  /** Returns the fingerprint as a string. */
  text(): string {
    return decodeUtf8(this.bytes, 0, this.length);
  }

  protected clear(): void {
    this.length = 0;
    this.tooLong = false;
  }

  /** Discards a fingerprint that is too long. */
  protected finish(): void {
    if (this.tooLong) this.length = 0;
  }

  /** Returns true if the output from offset `from` to its end equals `word`. */
  protected tailEquals(word: string, from: number): boolean {
    if (word.length !== this.length - from) return false;
    for (let i = 0; i < word.length; i++) if (this.bytes[from + i] !== word.charCodeAt(i)) return false;
    return true;
  }

  /** Appends `source[from..end)` unchanged. */
  protected copy(source: Uint8Array, from: number, end: number): void {
    if (!this.reserve(end - from)) return;
    const bytes = this.bytes;
    let length = this.length;
    for (let at = from; at < end; at++) bytes[length++] = source[at] as number;
    this.length = length;
  }

  /** Ensures capacity for `count` more bytes. Returns false if that would exceed the limit. */
  protected reserve(count: number): boolean {
    while (this.bytes.length - this.length < count) if (!this.#grow()) return false;
    return true;
  }

  protected push(byte: number): void {
    if (this.length === this.bytes.length && !this.#grow()) return;
    this.bytes[this.length++] = byte;
  }

  #grow(): boolean {
    if (this.bytes.length >= this.#maxBytes) {
      this.tooLong = true;
      return false;
    }
    const larger = new Uint8Array(this.bytes.length * 2);
    larger.set(this.bytes);
    this.bytes = larger;
    return true;
  }
}
