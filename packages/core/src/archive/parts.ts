// A WAL segment that is not full yet is archived as several parts. This file decides which part to write next, and which parts to concatenate on restore.

import type { Lsn } from '../cluster/index.ts';

interface Stretch {
  readonly startLsn: Lsn;
  readonly endLsn: Lsn;
}

/**
 * Plans the next part of an incomplete segment, so that the archive covers it up to `endLsn`.
 *
 * The new part contains the new bytes, and absorbs each preceding part that is no larger than the new part has become. A slowly filling segment therefore consists of only a few parts, and each byte is written only a few times.
 *
 * @param parts The segment's existing parts, contiguous and in order.
 * @returns The start of the new part, and the existing parts that it replaces.
 */
export function nextPart<T extends Stretch>(parts: readonly T[], begin: Lsn, endLsn: Lsn): { startLsn: Lsn; replaces: readonly T[] } {
  let kept = parts.length;
  let startLsn = parts.at(-1)?.endLsn ?? begin;
  for (let last = parts[kept - 1]; last && last.endLsn - last.startLsn <= endLsn - startLsn; last = parts[kept - 1]) {
    startLsn = last.startLsn;
    kept -= 1;
  }
  return { startLsn, replaces: parts.slice(kept) };
}

/** Returns, in order, the ranges that cover as much WAL as possible from `begin` without a gap. Where ranges overlap, the one that reaches furthest is chosen. */
export function chain<T extends Stretch>(stretches: readonly T[], begin: Lsn): readonly T[] {
  const found: T[] = [];
  for (let at = begin; ; ) {
    const next = furthest(stretches.filter(each => each.startLsn <= at && each.endLsn > at));
    if (!next) return found;
    found.push(next);
    at = next.endLsn;
  }
}

function furthest<T extends Stretch>(stretches: readonly T[]): T | null {
  return stretches.reduce<T | null>((best, each) => (best === null || each.endLsn > best.endLsn ? each : best), null);
}
