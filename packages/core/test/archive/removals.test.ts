import { expect, it } from 'vitest';
import { chooseRestoredName, parseRemovalStatement } from '../../src/archive/index.ts';
import { hashName } from '../../src/wal/catalog-hashes.ts';

it.each([
  ['drop table orders', 'table orders'],
  ['DROP TABLE IF EXISTS Shop.Orders CASCADE;', 'table shop.orders'],
  ['drop table "My ""Orders"""', 'table My "Orders"'],
  ['drop table "a, b" . c, Äb$', 'table a, b.c Äb$'],
  [`drop table ${'é'.repeat(40)}`, `table ${'é'.repeat(31)}`],
  ['truncate orders', 'truncate orders'],
  ['TRUNCATE TABLE ONLY a, b * RESTART IDENTITY CASCADE', 'truncate a b'],
  ['drop schema shop cascade', 'schema shop'],
  ['drop database if exists shop with (force);', 'database shop'],
  ['delete from orders', null],
  ['drop table', null],
  ['truncate table', null],
  ['drop schema a.b', null],
  ['drop table a; drop table b', null],
])('parses %s', (text, expected) => {
  const statement = parseRemovalStatement(text);
  const names = statement?.names.map(({ schema, name }) => (schema === null ? name : `${schema}.${name}`));
  expect(statement && `${statement.kind} ${names!.join(' ')}`).toBe(expected);
});

it('chooses a free name that PostgreSQL does not shorten', () => {
  expect(chooseRestoredName('a', name => name === 'a_restored')).toBe('a_restored_2');
  expect(chooseRestoredName('é'.repeat(31), () => false)).toBe(`${'é'.repeat(27)}_restored`);
});

// The values are those of hashname() in PostgreSQL.
it.each([
  ['a', 1075015857],
  ['payments', -180367317],
  ['elevenbytes', -353398116],
  ['twelve_bytes', 2008336335],
  ['zahlungseingänge_von_2026_und_2027', 1395511808],
] as const)('hashes the name %s', (name, hash) => {
  expect(hashName(Buffer.from(name)) | 0).toBe(hash);
});
