import { expect, test } from 'vitest';
import { rewriteInsertWithGeneratedValues } from '../../src/index.ts';

const id = (...values: string[]) => ({ name: 'id', values });
const rewritten = (sql: string, ...columns: ReturnType<typeof id>[]): string | null => {
  const found = rewriteInsertWithGeneratedValues(new TextEncoder().encode(sql), columns);
  return found === null ? null : new TextDecoder().decode(found);
};

test.each([
  [
    `INSERT INTO "Post" AS p (title, "byName") VALUES ($1, f(2, ')')) RETURNING "id"`,
    `INSERT INTO "Post" AS p (title, "byName", "id") OVERRIDING SYSTEM VALUE VALUES ($1, f(2, ')'), '7') RETURNING "id"`,
  ],
  [
    'insert into shop.post ("id", "été") values (default, $1) returning *',
    `insert into shop.post ("id", "été") OVERRIDING SYSTEM VALUE values ('7', $1) returning *`,
  ],
  [
    'insert into post default values returning id',
    `insert into post ("id") OVERRIDING SYSTEM VALUE VALUES ('7') returning id`,
  ],
  [
    'insert into post(id, t) overriding system value values (5, 1)',
    'insert into post(id, t) overriding system value values (5, 1)',
  ],
])('%s', (sql, expected) => {
  expect(rewritten(sql, id('7'))).toBe(expected);
});

test('gives each row one value, and requires as many values as rows', () => {
  const sql = 'insert into t(a) values (1), (2) on conflict do nothing returning id';
  expect(rewritten(sql, id('7', '9'))).toBe(
    `insert into t(a, "id") OVERRIDING SYSTEM VALUE values (1, '7'), (2, '9') on conflict do nothing returning id`,
  );
  expect(rewritten(sql, id('7'))).toBeNull();
});

test.each([
  'insert into t values (1)',
  'insert into t(a) select 1',
  'insert into t (select 1)',
  'with x as (select 1) insert into t(a) values (1)',
  'insert into t(a[1]) values (2)',
])('does not rewrite %s', sql => {
  expect(rewritten(sql, id('7'))).toBeNull();
});
