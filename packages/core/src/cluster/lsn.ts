// Log sequence numbers (LSNs): parsing, formatting and arithmetic.

/**
 * A byte position in the write-ahead log, like PostgreSQL's pg_lsn: an unsigned 64-bit number. It is a bigint because
 * positions can exceed 2^53.
 *
 * In JSON it has the text format.
 *
 * @asType string
 */
export type Lsn = bigint;

const LSN_PATTERN = /^([0-9A-Fa-f]{1,8})\/([0-9A-Fa-f]{1,8})$/;

/**
 * Parses PostgreSQL's text form `XXXXXXXX/XXXXXXXX`.
 *
 * @throws RangeError if the text has any other form.
 */
export function parseLsn(text: string): Lsn {
  const match = LSN_PATTERN.exec(text);
  if (!match) throw new RangeError(`not an LSN: ${JSON.stringify(text)}`);
  return (BigInt(`0x${match[1]}`) << 32n) | BigInt(`0x${match[2]}`);
}

/** Formats an LSN as PostgreSQL does: two upper-case hexadecimal halves without leading zeros. */
export function formatLsn(lsn: Lsn): string {
  return `${(lsn >> 32n).toString(16)}/${(lsn & 0xffffffffn).toString(16)}`.toUpperCase();
}

export function maxLsn(a: Lsn, b: Lsn): Lsn {
  return a > b ? a : b;
}

export function minLsn(a: Lsn, b: Lsn): Lsn {
  return a < b ? a : b;
}

/**
 * Returns the number of bytes from `earlierLsn` to `laterLsn`. Returns 0 if they are in the wrong order, which can
 * happen with positions that were sampled at different times.
 */
export function lagBytes(laterLsn: Lsn, earlierLsn: Lsn): number {
  return laterLsn > earlierLsn ? Number(laterLsn - earlierLsn) : 0;
}

const PAGE_BYTES = 8192n;
/**
 * Header sizes of an ordinary WAL page and of a segment's first page (SizeOfXLogShortPHD and SizeOfXLogLongPHD in
 * xlog_internal.h).
 */
const PAGE_HEADER_SIZES: ReadonlySet<Lsn> = new Set([24n, 40n]);

/**
 * Converts a primary's insert LSN to the highest LSN that a replica can reach. After a record fills its page, or after
 * a segment switch, the insert LSN points just past the header of the next, empty page. That header is not flushed or
 * replayed until a record follows it, so the start of the page is returned in that case.
 */
export function endOfLastRecord(insertLsn: Lsn): Lsn {
  const pageOffset = insertLsn % PAGE_BYTES;
  return PAGE_HEADER_SIZES.has(pageOffset) ? insertLsn - pageOffset : insertLsn;
}
