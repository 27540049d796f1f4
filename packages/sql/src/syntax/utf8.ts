// UTF-8 encoding and decoding in plain JavaScript, since core uses no platform APIs.

const REPLACEMENT_CHARACTER = 0xfffd;
/** The arguments of a call take room on the stack. */
const MAX_ARGUMENTS = 4096;

/** Returns the maximum number of bytes that `text` can take in UTF-8. */
export function maxUtf8Length(text: string): number {
  return text.length * 3;
}

/**
 * Writes `text` as UTF-8 and returns the number of bytes written. `target` must hold at least {@link maxUtf8Length}
 * bytes. Lone surrogates become U+FFFD.
 */
export function encodeUtf8(text: string, target: Uint8Array): number {
  let at = 0;
  for (let i = 0; i < text.length; i++) {
    const codeUnit = text.charCodeAt(i);
    if (codeUnit < 0x80) {
      target[at++] = codeUnit;
    } else if (codeUnit < 0x800) {
      target[at++] = 0xc0 | (codeUnit >> 6);
      target[at++] = 0x80 | (codeUnit & 0x3f);
    } else {
      const codePoint = codeUnit >= 0xd800 && codeUnit <= 0xdfff ? decodeSurrogatePair(text, i) : codeUnit;
      if (codePoint > 0xffff) {
        i++;
        target[at++] = 0xf0 | (codePoint >> 18);
        target[at++] = 0x80 | ((codePoint >> 12) & 0x3f);
      } else {
        target[at++] = 0xe0 | (codePoint >> 12);
      }
      target[at++] = 0x80 | ((codePoint >> 6) & 0x3f);
      target[at++] = 0x80 | (codePoint & 0x3f);
    }
  }
  return at;
}

function decodeSurrogatePair(text: string, at: number): number {
  const codePoint = text.codePointAt(at) as number;
  return codePoint > 0xffff ? codePoint : REPLACEMENT_CHARACTER;
}

/**
 * Decodes UTF-8. It never throws: each byte of a truncated or malformed sequence becomes U+FFFD. Encoded surrogates and
 * overlong sequences of three or four bytes are not rejected.
 */
export function decodeUtf8(bytes: Uint8Array, start: number, end: number): string {
  let asciiEnd = start;
  while (asciiEnd < end && (bytes[asciiEnd] as number) < 0x80) asciiEnd++;
  if (asciiEnd === end && end - start <= MAX_ARGUMENTS)
    return String.fromCharCode.apply(null, bytes.subarray(start, end) as unknown as number[]);
  const chunks: string[] = [];
  let codePoints: number[] = [];
  for (let at = start; at < end;) {
    const leadByte = bytes[at] as number;
    const length =
      leadByte < 0x80
        ? 1
        : leadByte >= 0xc2 && leadByte < 0xe0
          ? 2
          : leadByte >= 0xe0 && leadByte < 0xf0
            ? 3
            : leadByte >= 0xf0 && leadByte < 0xf5
              ? 4
              : 0;
    const codePoint = length === 0 ? -1 : decodeCodePoint(bytes, at, length, end);
    codePoints.push(codePoint < 0 ? REPLACEMENT_CHARACTER : codePoint);
    at += codePoint < 0 ? 1 : length;
    if (codePoints.length === MAX_ARGUMENTS) {
      chunks.push(String.fromCodePoint(...codePoints));
      codePoints = [];
    }
  }
  chunks.push(String.fromCodePoint(...codePoints));
  return chunks.join('');
}

/** Returns the code point of a sequence of `length` bytes, or -1 if it is truncated or malformed. */
function decodeCodePoint(bytes: Uint8Array, at: number, length: number, end: number): number {
  const leadByte = bytes[at] as number;
  if (length === 1) return leadByte;
  if (at + length > end) return -1;
  let codePoint = leadByte & (0x7f >> length);
  for (let i = 1; i < length; i++) {
    const byte = bytes[at + i] as number;
    if ((byte & 0xc0) !== 0x80) return -1;
    codePoint = (codePoint << 6) | (byte & 0x3f);
  }
  return codePoint > 0x10ffff ? -1 : codePoint;
}

/** Returns the UTF-8 encoding of a text in a new array. */
export function toUtf8(text: string): Uint8Array {
  const bytes = new Uint8Array(maxUtf8Length(text));
  return bytes.subarray(0, encodeUtf8(text, bytes));
}
