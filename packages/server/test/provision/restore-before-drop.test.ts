import { expect, it } from 'vitest';
import { parseDropTable } from '../../src/provision/restore-before-drop.ts';

it.each([
  ['drop table orders', { schema: null, name: 'orders' }],
  ['DROP TABLE IF EXISTS Shop.Orders CASCADE;', { schema: 'shop', name: 'orders' }],
  ['drop table "My ""Orders"""', { schema: null, name: 'My "Orders"' }],
  ['drop table "a b" . c', { schema: 'a b', name: 'c' }],
  ['delete from orders', null],
  ['drop table', null],
  ['drop table a, b', null],
])('%s', (text, expected) => {
  expect(parseDropTable(text)).toEqual(expected);
});
