// The hash values with which a commit record invalidates the catalog caches (catcache.c). They are the only trace of a
// dropped object's name that every commit leaves in the WAL, and are the same in PostgreSQL 14 to 18.

const rotate = (value: number, bits: number): number => (value << bits) | (value >>> (32 - bits));

const MIX_ROTATIONS = [4, 6, 8, 16, 19, 4];
const FINAL_ROTATIONS = [14, 11, 25, 16, 4, 14, 24];
const BLOCK_BYTES = 12;

/** Returns the hash of a name on a little-endian machine. It is PostgreSQL's variant of Bob Jenkins's lookup3. */
export function hashName(name: Uint8Array): number {
  const state = new Int32Array(3).fill(0x9e3779b9 + name.length + 3923095);
  const tailStart = name.length - (name.length % BLOCK_BYTES);
  for (const [i, byte] of name.entries()) {
    const at = i % BLOCK_BYTES;
    // In the last block, the lowest byte of the third word stays free.
    state[at >> 2]! += byte << (8 * (at % 4) + (i >= tailStart && at >= 8 ? 8 : 0));
    if (at < BLOCK_BYTES - 1) continue;
    for (const [step, bits] of MIX_ROTATIONS.entries()) {
      const [own, next, previous] = [step % 3, (step + 1) % 3, (step + 2) % 3];
      state[own] = (state[own]! - state[previous]!) ^ rotate(state[previous]!, bits);
      state[previous]! += state[next]!;
    }
  }
  for (const [step, bits] of FINAL_ROTATIONS.entries()) {
    const [own, previous] = [(step + 2) % 3, (step + 1) % 3];
    state[own] = (state[own]! ^ state[previous]!) - rotate(state[previous]!, bits);
  }
  return state[2]! >>> 0;
}

/** Returns the OID that has this hash. The hash is the finalizer of MurmurHash3, whose steps can each be undone. */
export function unhashOid(hash: number): number {
  let value = Math.imul(hash ^ (hash >>> 16), 0x7ed1b41d);
  value = Math.imul(value ^ (value >>> 13) ^ (value >>> 26), 0xa5cb9243);
  return (value ^ (value >>> 16)) >>> 0;
}

/** Returns the schema's OID with which a name of `nameHash` has `hash` in a cache by name and schema. */
export const unhashSchema = (hash: number, nameHash: number): number => unhashOid(rotate(hash ^ nameHash, 24));
