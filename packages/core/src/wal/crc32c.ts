// A table-driven CRC-32C, the checksum of WAL records and pg_control.

/** The Castagnoli polynomial, with its bits reversed. */
const POLYNOMIAL = 0x82f63b78;

/** Eight tables of 256 entries for "slicing by 8": the contribution of a byte that is followed by 0 to 7 more bytes. */
const TABLES = Int32Array.from({ length: 8 * 256 }, (_, index) => {
  let value = index % 256;
  for (let bit = 0; bit < 8 * (1 + (index >> 8)); bit++) value = value & 1 ? (value >>> 1) ^ POLYNOMIAL : value >>> 1;
  return value;
});

const lookup = (byte: number, table: number): number => TABLES[table * 256 + (byte & 0xff)]!;

/** Computes CRC-32C. To continue a checksum, pass the result for the preceding bytes as `previous`. */
export function crc32c(bytes: Uint8Array, previous = 0): number {
  let crc = ~previous;
  let i = 0;
  for (; i + 8 <= bytes.length; i += 8) {
    const rest =
      lookup(bytes[i + 4]!, 3) ^ lookup(bytes[i + 5]!, 2) ^ lookup(bytes[i + 6]!, 1) ^ lookup(bytes[i + 7]!, 0);
    crc =
      rest ^
      lookup(crc ^ bytes[i]!, 7) ^
      lookup((crc >> 8) ^ bytes[i + 1]!, 6) ^
      lookup((crc >> 16) ^ bytes[i + 2]!, 5) ^
      lookup((crc >> 24) ^ bytes[i + 3]!, 4);
  }
  for (; i < bytes.length; i++) crc = lookup(crc ^ bytes[i]!, 0) ^ (crc >>> 8);
  return ~crc >>> 0;
}
