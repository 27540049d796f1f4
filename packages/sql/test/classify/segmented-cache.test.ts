import { describe, expect, it } from 'vitest';
import { hashKey, SegmentedCache } from '../../src/index.ts';

const MAX_BYTES = 8_000;
const ENTRY_BYTES = 10;

/** Looks the key up, adds it on a miss, and returns true for a hit. */
function use(cache: SegmentedCache<string>, name: string, { partition = 1, hash = -1, bytes = ENTRY_BYTES } = {}) {
  const key = new TextEncoder().encode(name);
  if (hash < 0) hash = hashKey(partition, key, 0, key.length);
  const found = cache.find(partition, hash, key, 0, key.length);
  if (found === null) cache.add(partition, hash, key, `${partition} ${name}`, bytes);
  else expect(found).toBe(`${partition} ${name}`);
  return found !== null;
}

const names = (prefix: string, length: number): string[] => Array.from({ length }, (_, i) => `${prefix} ${i}`);

describe('SegmentedCache', () => {
  it('distinguishes keys and partitions with the same hash', () => {
    const cache = new SegmentedCache<string>(() => MAX_BYTES);
    const useAll = () =>
      [1, 2].flatMap(partition => ['a', 'b', 'aa'].map(key => use(cache, key, { partition, hash: 7 })));
    expect(useAll()).not.toContain(true);
    expect(useAll()).not.toContain(false);
  });

  it('keeps idle familiar keys through any number of keys that occur once', () => {
    const cache = new SegmentedCache<string>(() => MAX_BYTES);
    const familiar = names('familiar', 500);
    for (const name of familiar) for (let i = 0; i < 2; i++) use(cache, name);
    for (const name of names('once', 20_000)) use(cache, name);
    expect(familiar.filter(name => !use(cache, name))).toEqual([]);
  });

  it('learns keys that recur only after many others', () => {
    const cache = new SegmentedCache<string>(() => MAX_BYTES);
    const countHits = () => names('key', 600).filter(name => use(cache, name)).length;
    for (let round = 0; round < 3; round++) countHits();
    expect(countHits()).toBe(600);
  });

  it('stays within its limit, and keeps a key that is in use', () => {
    const cache = new SegmentedCache<string>(() => MAX_BYTES);
    use(cache, 'hot');
    for (const [i, name] of names('twice', 2_000).entries()) {
      for (let run = 0; run < 2; run++) use(cache, name, { bytes: 1 + (i % 300), partition: 1 + (i % 5) });
      expect(use(cache, 'hot')).toBe(true);
      expect(cache.bytes).toBeLessThanOrEqual(MAX_BYTES);
    }
    expect(cache.bytes).toBeGreaterThan(MAX_BYTES / 2);
  });

  it('evicts an entry that has outgrown the cache', () => {
    const cache = new SegmentedCache<string>(() => MAX_BYTES);
    use(cache, 'a', { hash: 7 });
    cache.resize(7, '1 a', MAX_BYTES + 1);
    expect(cache.bytes).toBe(0);
    expect(use(cache, 'a', { hash: 7 })).toBe(false);
  });

  it('compares only a few keys, even if all have the same hash', () => {
    const cache = new SegmentedCache<string>(() => MAX_BYTES);
    for (const name of names('same', 20)) use(cache, name, { hash: 5 });
    expect([19, 12, 11].map(i => use(cache, `same ${i}`, { hash: 5 }))).toEqual([true, true, false]);
    for (const name of names('other', 200)) use(cache, name);
    expect([19, 18].map(i => use(cache, `same ${i}`, { hash: 5 }))).toEqual([true, false]);
  });
});
