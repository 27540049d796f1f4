// Lists PostgreSQL's newest minor releases, and the defects of older ones that affect replicas.

import { type PostgresVersion, toServerVersionNum } from './provider.ts';

/** The newest minor release of each major version, as known when this version of Understudy was released. */
const NEWEST_MINOR: Readonly<Record<number, number>> = { 14: 25, 15: 20, 16: 16, 17: 12, 18: 7 };

export interface KnownDefect {
  /** A clause that says what goes wrong. */
  readonly effect: string;
  /** By major version, the first minor release with the defect, and the first without it. */
  readonly releases: Readonly<Record<number, readonly [first: number, fixed: number]>>;
  /** The release notes that describe the fix. Those of the other major versions have the same date. */
  readonly source: string;
}

const NOTES = 'https://www.postgresql.org/docs/release';

export const KNOWN_DEFECTS: Readonly<
  Record<'dumpOfReplica' | 'unloggedSequence' | 'replayDeadlock' | 'replayCrash' | 'freeSpaceMap', KnownDefect>
> = {
  dumpOfReplica: {
    effect: 'a parallel pg_dump of a replica could hide committed rows there for good, so managed replicas refuse it',
    releases: { 14: [0, 25], 15: [0, 20], 16: [0, 16], 17: [0, 12], 18: [0, 7] },
    source: `${NOTES}/15.20/`,
  },
  unloggedSequence: {
    effect: "an unlogged table's sequence can fail after a promotion",
    releases: { 15: [0, 19], 16: [0, 15], 17: [0, 11], 18: [0, 6] },
    source: `${NOTES}/15.19/`,
  },
  replayDeadlock: {
    effect: 'a replica can hang on the WAL of an older minor release, as in a rolling upgrade',
    releases: { 14: [23, 24], 15: [18, 19], 16: [14, 15] },
    source: `${NOTES}/15.19/`,
  },
  replayCrash: {
    effect: 'a replica can crash again and again on the WAL of an older minor release, as in a rolling upgrade',
    releases: { 14: [21, 23], 15: [16, 18], 16: [12, 14], 17: [8, 10], 18: [2, 4] },
    source: `${NOTES}/15.18/`,
  },
  freeSpaceMap: {
    effect: 'a replica forgets changes of its free space maps, which makes writes slow after its promotion',
    releases: { 14: [0, 23], 15: [0, 18], 16: [0, 14], 17: [0, 10], 18: [0, 4] },
    source: `${NOTES}/15.18/`,
  },
};

/** `version` is a release such as `18.6`, which may be followed by other text. */
export function hasDefect({ releases }: KnownDefect, version: string): boolean {
  const [major = 0, minor = 0] = version.split('.', 2).map(part => Number.parseInt(part, 10));
  const [first, fixed] = releases[major] ?? [0, 0];
  return minor >= first && minor < fixed;
}

/** Returns a warning with the known defects if a newer minor release is known, and otherwise null. */
export function describeOutdatedMinor(version: PostgresVersion): string | null {
  const { major } = version;
  const [minor, newest = 0] = [toServerVersionNum(version) % 10_000, NEWEST_MINOR[major]];
  if (minor >= newest) return null;
  const effects = Object.values(KNOWN_DEFECTS).flatMap(defect =>
    hasDefect(defect, version.text) ? defect.effect : [],
  );
  const defects = effects.length === 0 ? '' : ` (known defects: ${effects.join('; ')})`;
  return `PostgreSQL ${major}.${minor} is older than ${major}.${newest}, and may lack security fixes${defects}`;
}
