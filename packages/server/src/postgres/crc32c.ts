/** The polynomial of Castagnoli, its bits reversed. */
const POLYNOMIAL = 0x82f63b78;

/** Eight tables of 256: what a byte adds that has 0 to 7 others behind it ("slicing by 8"). */
const TABLES = Int32Array.from({ length: 8 * 256 }, (_, index) => {
  let value = index % 256;
  for (let bit = 0; bit < 8 * (1 + (index >> 8)); bit++) value = value & 1 ? (value >>> 1) ^ POLYNOMIAL : value >>> 1;
  return value;
});

const added = (byte: number, behind: number): number => TABLES[behind * 256 + (byte & 0xff)]!;

/** CRC-32C, as PostgreSQL protects its WAL with it; `before` is that of the bytes before these. */
export function crc32c(bytes: Uint8Array, before = 0): number {
  let crc = ~before;
  let i = 0;
  for (; i + 8 <= bytes.length; i += 8) {
    const rest = added(bytes[i + 4]!, 3) ^ added(bytes[i + 5]!, 2) ^ added(bytes[i + 6]!, 1) ^ added(bytes[i + 7]!, 0);
    crc =
      rest ^
      added(crc ^ bytes[i]!, 7) ^
      added((crc >> 8) ^ bytes[i + 1]!, 6) ^
      added((crc >> 16) ^ bytes[i + 2]!, 5) ^
      added((crc >> 24) ^ bytes[i + 3]!, 4);
  }
  for (; i < bytes.length; i++) crc = added(crc ^ bytes[i]!, 0) ^ (crc >>> 8);
  return ~crc >>> 0;
}
