import { describe, expect, test } from 'vitest';
import type { RelationChanges } from '../../src/rewind/changes.ts';
import { batchFileRanges, planRewind, walFileRanges } from '../../src/rewind/plan.ts';

type Files = Record<string, number | null>;

/** Plans with blocks of 10 bytes and segment files of 10 blocks. */
function planned(local: Files, source: Files, changes: Partial<RelationChanges> = {}) {
  const all = { blocks: new Map(), firstInvalidBlock: new Map(), databases: new Set<number>(), ...changes };
  const plan = planRewind(new Map(Object.entries(local)), new Map(Object.entries(source)), all, {
    blockBytes: 10,
    relationSegmentBytes: 100,
  });
  return {
    ...plan,
    truncateTo: Object.fromEntries(plan.truncateTo),
    fetch: plan.fetch.map(({ path, offset, length }) => `${path} ${offset}+${length}`),
  };
}

describe('the plan of a rewind', () => {
  test('finds blocks in later segments of a table, in tablespaces and in shared tables', () => {
    const files = { 'base/5/7': 100, 'base/5/7.1': 50, 'pg_tblspc/9/PG_18_1/5/7': 50, 'global/7': 50 };
    const blocks = new Map([
      ['1663/5/7', new Set([11, 9, 10, 15])],
      ['9/5/7', new Set([2])],
      ['1664/0/7', new Set([3])],
    ]);
    expect(planned(files, files, { blocks }).fetch).toEqual([
      'base/5/7 90+10',
      'base/5/7.1 0+20',
      'pg_tblspc/9/PG_18_1/5/7 20+10',
      'global/7 30+10',
    ]);
  });

  test('keeps nothing past the point where a table was truncated, even if it has grown again', () => {
    const files = { 'base/5/7': 100, 'base/5/7.1': 50 };
    expect(planned(files, files, { firstInvalidBlock: new Map([['1663/5/7', 4]]) })).toMatchObject({
      truncateTo: { 'base/5/7': 40, 'base/5/7.1': 0 },
      fetch: ['base/5/7 40+60', 'base/5/7.1 0+50'],
    });
  });

  test('keeps nothing of a database that both servers created with the same OID', () => {
    const files = { 'base/5/7': 30, 'base/6/7': 30 };
    expect(planned(files, files, { databases: new Set([6]) }).fetch).toEqual(['base/6/7 0+30']);
  });

  test('removes temporary and unlogged files', () => {
    const transient = {
      'base/5/t3_8': 10,
      'base/pgsql_tmp': null,
      'global/pg_internal.init': 10,
      'base/5/7': 10,
      'base/5/7_fsm': 10,
    };
    const files = { ...transient, 'base/5/7_init': 10 };
    expect(planned(files, files)).toMatchObject({ remove: Object.keys(transient), fetch: ['base/5/7_init 0+10'] });
  });

  test('fetches the segment in which a timeline ends from the next timeline', () => {
    const layout = { timeline: 4, history: [{ timeline: 1, endLsn: 0x2000100n }], walSegmentBytes: 0x1000000 };
    expect(walFileRanges(layout, 0x1000500n, 0x2000200n).map(({ path, length }) => [path, length])).toEqual([
      ['pg_wal/000000010000000000000001', 0x1000000],
      ['pg_wal/000000040000000000000002', 0x200],
    ]);
  });

  test('splits ranges into batches within the size limit', () => {
    const batches = [
      ...batchFileRanges(
        [
          { path: 'a', offset: 5, length: 24 },
          { path: 'b', offset: 0, length: 6 },
        ],
        10,
      ),
    ];
    expect(batches.map(batch => batch.map(({ path, offset, length }) => `${path} ${offset}+${length}`))).toEqual([
      ['a 5+10'],
      ['a 15+10'],
      ['a 25+4', 'b 0+6'],
    ]);
  });
});
