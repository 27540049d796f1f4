import { expect, it } from 'vitest';
import { redactStatement } from '../../src/client/statement-text.ts';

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
