import { expect, test } from 'vitest';
import { computePageChecksum, isValidPage } from '../../src/formats/page-checksum.ts';
import { findRelationPathsInLog } from '../../src/instance/corruption.ts';

test('a page is valid if its checksum matches at its block number, or if it is all zeros', () => {
  const page = Uint32Array.from({ length: 2048 }, (_, i) => i * 7919);
  page[2] = (page[2]! & 0xffff0000) | computePageChecksum(page, 5);
  expect([isValidPage(page, 5), isValidPage(page, 6), isValidPage(new Uint32Array(2048), 5)]).toEqual([
    true,
    false,
    true,
  ]);
  page[2000]! ^= 1;
  expect(isValidPage(page, 5)).toBe(false);
});

test('finds the relation files in the error lines of a log', () => {
  const log = [
    'x [1] postgres@postgres ERROR:  invalid page in block 10 of relation base/5/16384',
    'x [1] postgres@postgres ERROR:  invalid page in block 10 of relation "base/5/16385"',
    'x [1] ERROR:  could not open file "base/5/16386.1" (target block 131072): previous segment is only 3 blocks',
    'x [1] FATAL:  could not open file "global/pg_filenode.map": No such file or directory',
    'x [1] ERROR:  could not read blocks 3..3 in file "pg_tblspc/16390/PG_18_202506291/5/16391_fsm": read only 0 of 8192 bytes',
    'x [1] STATEMENT:  select 1 -- base/5/1',
  ].join('\n');
  expect(findRelationPathsInLog(log)).toEqual([
    'base/5/16384',
    'base/5/16385',
    'base/5/16386',
    'global/pg_filenode.map',
    'pg_tblspc/16390/PG_18_202506291/5/16391_fsm',
  ]);
});
