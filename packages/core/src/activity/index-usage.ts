// Adds up the index scans that each member has counted, and decides which indexes are unused.

import type { MemberId } from '../cluster/index.ts';

/** One index, as one member sees it. */
export interface IndexReading {
  readonly database: string;
  /** The same on all members. */
  readonly oid: string;
  readonly schema: string;
  readonly table: string;
  readonly index: string;
  readonly scans: number;
  readonly bytes: number;
  readonly enforcesConstraint: boolean;
  /** Since when the member has counted in this database, in ISO 8601 and UTC. */
  readonly countedSince: string;
}

/** One index, added up over the members. */
export interface IndexUsage {
  readonly database: string;
  readonly schema: string;
  readonly table: string;
  readonly index: string;
  readonly scans: number;
  readonly scansByMember: Readonly<Record<MemberId, number>>;
  /** The size of the largest copy. */
  readonly bytes: number;
  /** The size of all copies. */
  readonly totalBytes: number;
  /** It is a primary key, unique, or an exclusion constraint, so it is needed even without scans. */
  readonly enforcesConstraint: boolean;
  /** `unknown` if it has no scans on the members that have answered, and another has not answered. */
  readonly usage: 'used' | 'unused' | 'unknown';
  /** All members have counted at least since then, in ISO 8601. The index itself may be younger. */
  readonly countedSince: string;
}

/**
 * Returns the indexes of the first member, with the fewest scans first and then the largest. The primary should come
 * first, because a replica may still have an index that was dropped.
 */
export function sumIndexUsage(
  answers: readonly { readonly member: MemberId; readonly readings: readonly IndexReading[] }[],
  isComplete: boolean,
): IndexUsage[] {
  const all = answers.flatMap(({ member, readings }) => readings.map(reading => ({ member, ...reading })));
  return [...Map.groupBy(all, ({ oid, database }) => `${oid} ${database}`).values()]
    .filter(([first]) => first!.member === answers[0]!.member)
    .map((copies): IndexUsage => {
      const { database, schema, table, index, enforcesConstraint } = copies[0]!;
      const scans = copies.reduce((sum, each) => sum + each.scans, 0);
      return {
        database,
        schema,
        table,
        index,
        scans,
        scansByMember: Object.fromEntries(copies.map(each => [each.member, each.scans])),
        bytes: Math.max(...copies.map(each => each.bytes)),
        totalBytes: copies.reduce((sum, each) => sum + each.bytes, 0),
        enforcesConstraint,
        usage: scans > 0 ? 'used' : isComplete ? 'unused' : 'unknown',
        countedSince: copies
          .map(each => each.countedSince)
          .sort()
          .at(-1)!,
      };
    })
    .sort((a, b) => a.scans - b.scans || b.bytes - a.bytes);
}
