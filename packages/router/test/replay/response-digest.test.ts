import * as fc from 'fast-check';
import { expect, test } from 'vitest';
import { ResponseDigest } from '../../src/replay/response-digest.ts';

/** Returns the digest of these rows when they arrive in pieces of these lengths, repeated cyclically. */
function digestOf(rows: readonly Buffer[], cuts: readonly number[]): string {
  const digest = new ResponseDigest();
  const response = Buffer.concat(rows);
  for (let at = 0, i = 0; at < response.length; i += 1) {
    const end = Math.min(response.length, at + (cuts[i % cuts.length] as number));
    // Some pieces are views of one chunk, and others have their own buffer.
    if (i % 2 === 0) digest.add(response, at, end);
    else digest.add(Buffer.from(response.subarray(at, end)));
    at = end;
  }
  return digest.value;
}

const ROW = fc.uint8Array({ minLength: 1, maxLength: 12 }).map(bytes => Buffer.from(bytes));
const CUTS = fc.array(fc.integer({ min: 1, max: 30 }), { minLength: 1, maxLength: 5 });

test('a digest does not depend on how the bytes were split, but does depend on row order', async () => {
  await fc.assert(
    fc.property(fc.array(ROW, { minLength: 2, maxLength: 20 }), fc.nat(), CUTS, CUTS, (rows, at, some, others) => {
      expect(digestOf(rows, some)).toBe(digestOf(rows, others));
      const moved = [...rows.slice(1 + (at % (rows.length - 1))), ...rows.slice(0, 1 + (at % (rows.length - 1)))];
      const isSame = Buffer.concat(moved).equals(Buffer.concat(rows));
      expect(digestOf(moved, some) === digestOf(rows, some)).toBe(isSame);
    }),
    { seed: 7, numRuns: 2_000 },
  );
});
