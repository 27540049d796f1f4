// Recognizes a PostgreSQL that lacks the fixes of a later minor release.

import { type PostgresVersion, toServerVersionNum } from './provider.ts';

/** The newest minor release of each major version, as known when this version of Understudy was released. */
const NEWEST_MINOR: Readonly<Record<number, number>> = { 14: 23, 15: 20, 16: 16, 17: 12, 18: 7 };

/** Returns a warning if a newer minor release is known, and otherwise null. */
export function describeOutdatedMinor(version: PostgresVersion): string | null {
  const { major } = version;
  const [minor, newest = 0] = [toServerVersionNum(version) % 10_000, NEWEST_MINOR[major]];
  return minor < newest
    ? `PostgreSQL ${major}.${minor} is older than ${major}.${newest}, and may lack security fixes`
    : null;
}
