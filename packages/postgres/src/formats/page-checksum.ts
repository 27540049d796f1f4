// Computes and verifies PostgreSQL's data page checksum, so that files can be checked without the server.

export const PAGE_BYTES = 8192;
const SUM_COUNT = 32;
const FNV_PRIME = 16_777_619;

/** The initial values of the partial sums (checksumBaseOffsets in storage/checksum_impl.h). */
const BASE_OFFSETS = Uint32Array.of(
  0x5b1f36e9,
  0xb8525960,
  0x02ab50aa,
  0x1de66d2a,
  0x79ff467a,
  0x9bb9f8a3,
  0x217e7cd2,
  0x83e13d2c,
  0xf8d4474f,
  0xe39eb970,
  0x42c6ae16,
  0x993216fa,
  0x7b093b5d,
  0x98daff3c,
  0xf718902a,
  0x0b1c9cdb,
  0xe58f764b,
  0x187636bc,
  0x5d7b3bb1,
  0xe73de7de,
  0x92bec979,
  0xcca6c0b2,
  0x304a0979,
  0x85aa43d4,
  0x783125bb,
  0x6ca8eaa2,
  0xe407eac6,
  0x4b5cfc3e,
  0x9fbf8c76,
  0x15ca20be,
  0xf2ca9fd3,
  0x959bd756,
);

/** The index of the 32-bit word that holds the checksum field, which is treated as zero. */
const CHECKSUM_WORD = 2;

/**
 * Computes the checksum of a data page (pg_checksum_page in storage/checksum_impl.h). Assumes a little-endian machine.
 */
export function computePageChecksum(words: Uint32Array, blockNumber: number): number {
  const sums = Uint32Array.from(BASE_OFFSETS);
  for (let i = 0; i < words.length; i++) {
    const word = i === CHECKSUM_WORD ? words[i]! & 0xffff0000 : words[i]!;
    mix(sums, i % SUM_COUNT, word);
  }
  for (let i = 0; i < 2 * SUM_COUNT; i++) mix(sums, i % SUM_COUNT, 0);
  const folded = (sums.reduce((result, partialSum) => result ^ partialSum, 0) ^ blockNumber) >>> 0;
  return (folded % 65_535) + 1;
}

function mix(sums: Uint32Array, sumIndex: number, word: number): void {
  const mixed = sums[sumIndex]! ^ word;
  sums[sumIndex] = Math.imul(mixed, FNV_PRIME) ^ (mixed >>> 17);
}

/** True if a page matches its checksum, or is all zeros because it was never written (PageIsVerified in bufpage.c). */
export function isValidPage(words: Uint32Array, blockNumber: number): boolean {
  const stored = words[CHECKSUM_WORD]! & 0xffff;
  return stored === computePageChecksum(words, blockNumber) || words.every(word => word === 0);
}
