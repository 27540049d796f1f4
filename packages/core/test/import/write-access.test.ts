import { expect, test } from 'vitest';
import { listWriteBarriers, type WriteAccess } from '../../src/import/write-access.ts';

const LOGIN = 'ALTER ROLE %s LOGIN';
const OPEN: WriteAccess = { roles: ['app', 'staff'], rights: { [LOGIN]: ['app'] }, restrictions: [] };
const restricted = (isOrdinary: boolean): WriteAccess => ({ ...OPEN, restrictions: [{ remedy: 'RESET', isOrdinary }] });

test.each<[string, WriteAccess, WriteAccess, readonly string[]]>([
  ['nothing has changed', OPEN, OPEN, []],
  ['a role has lost a right', OPEN, { ...OPEN, rights: { [LOGIN]: [] } }, ['ALTER ROLE app LOGIN']],
  ['a role was dropped', OPEN, { ...OPEN, roles: ['staff'], rights: { [LOGIN]: [] } }, []],
  ['a database was dropped', OPEN, { ...OPEN, rights: {} }, []],
  ['an ordinary restriction is new', OPEN, restricted(true), ['RESET']],
  ['an ordinary restriction is old', restricted(true), restricted(true), []],
  ['the writers were stopped before the import began', restricted(false), restricted(false), ['RESET']],
  [
    'a name contains the placeholder',
    { ...OPEN, rights: { 'GRANT "%s" TO %s': ['app'] } },
    { ...OPEN, rights: { 'GRANT "%s" TO %s': [] } },
    ['GRANT "%s" TO app'],
  ],
])('listWriteBarriers if %s', (_, before, copy, expected) => {
  expect(listWriteBarriers(before, copy)).toEqual(expected);
});
