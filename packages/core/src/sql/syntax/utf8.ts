// UTF-8 encoding and decoding in plain JavaScript, since core uses no platform APIs.

const REPLACEMENT_CHARACTER = 0xfffd;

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
      const point = codeUnit >= 0xd800 && codeUnit <= 0xdfff ? surrogatePair(text, i) : codeUnit;
      if (point > 0xffff) {
        i++;
        target[at++] = 0xf0 | (point >> 18);
        target[at++] = 0x80 | ((point >> 12) & 0x3f);
      } else {
        target[at++] = 0xe0 | (point >> 12);
      }
      target[at++] = 0x80 | ((point >> 6) & 0x3f);
      target[at++] = 0x80 | (point & 0x3f);
    }
  }
  return at;
}

function surrogatePair(text: string, at: number): number {
  const point = text.codePointAt(at) as number;
  return point > 0xffff ? point : REPLACEMENT_CHARACTER;
}

/** Decodes UTF-8. It never throws: a byte that is not part of a valid sequence becomes U+FFFD. */
export function decodeUtf8(bytes: Uint8Array, start: number, end: number): string {
  const parts: string[] = [];
  let points: number[] = [];
  for (let at = start; at < end; ) {
    const lead = bytes[at] as number;
    const length =
      lead < 0x80
        ? 1
        : lead >= 0xc2 && lead < 0xe0
          ? 2
          : lead >= 0xe0 && lead < 0xf0
            ? 3
            : lead >= 0xf0 && lead < 0xf5
              ? 4
              : 0;
    const point = length === 0 ? -1 : decodePoint(bytes, at, length, end);
    points.push(point < 0 ? REPLACEMENT_CHARACTER : point);
    at += point < 0 ? 1 : length;
    if (points.length === 4096) {
      parts.push(String.fromCodePoint(...points));
      points = [];
    }
  }
  parts.push(String.fromCodePoint(...points));
  return parts.join('');
}

/** Returns the code point of a sequence of `length` bytes, or -1 if it is truncated or malformed. */
function decodePoint(bytes: Uint8Array, at: number, length: number, end: number): number {
  const lead = bytes[at] as number;
  if (length === 1) return lead;
  if (at + length > end) return -1;
  let point = lead & (0x7f >> length);
  for (let i = 1; i < length; i++) {
    const byte = bytes[at + i] as number;
    if ((byte & 0xc0) !== 0x80) return -1;
    point = (point << 6) | (byte & 0x3f);
  }
  return point > 0x10ffff ? -1 : point;
}
