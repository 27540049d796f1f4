import { expect, it } from 'vitest';
import { redactStatement } from '../../src/index.ts';

it.each([
  "alter role a password 'secret'",
  "select 'secret, cut off",
  'select 4711 /* secret */',
  "select 4711 /* secret */, 'cut",
])('removes the constants of %s', sql => expect(redactStatement(sql)).not.toMatch(/secret|4711/));

it("keeps the router's explanation", () => {
  expect(redactStatement('/* understudy: holds a snapshot */ BEGIN')).toMatch(
    /^\/\* understudy: holds a snapshot \*\/ ?begin$/i,
  );
});

it.each([
  ['update t set a = a - 250 where id = 4711', 'update t set a = a - $1 where id = $2'],
  ["select a from t2 where b = 'x' and c = $7 and d = 1.5e3", 'select a from t2 where b = $1 and c = $2 and d = $3'],
  ['alter table t alter a set default 4711', 'alter table t alter a set default $1'],
])('shows no value in place of the constants of %s', (sql, shown) => expect(redactStatement(sql)).toBe(shown));
