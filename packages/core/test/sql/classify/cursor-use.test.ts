import { expect, it } from 'vitest';
import { SqlClassifier } from '../../../src/sql/classify/classifier.ts';
import { mayUseCursor, parseForwardFetch } from '../../../src/sql/statement/cursor-use.ts';
import { loadParser } from '../parser.ts';

const parser = await loadParser();

const classify = (sql: string) => new SqlClassifier({ parser }).classifyText(sql).parsed;

it.each([
  ['fetch c', { verb: 'FETCH', count: 1 }],
  ['FETCH NEXT FROM c;', { verb: 'FETCH', count: 1 }],
  ['fetch next', { verb: 'FETCH', count: 1 }],
  ['FETCH FORWARD 2000 FROM "from 7"', { verb: 'FETCH', count: 2000 }],
  ['fetch forward all in c', { verb: 'FETCH', count: Number.POSITIVE_INFINITY }],
  ['move 3 c', { verb: 'MOVE', count: 3 }],
  ['fetch 0 from c', null],
  ['fetch -1 from c', null],
  ['fetch prior c', null],
  ['fetch absolute 2 from c', null],
  ['fetch 1_0 from c', null],
  ['fetch 99999999999 from c', null],
  ['fetch /* 2 */ from c', null],
])('the direction of %s', (sql, expected) => expect(parseForwardFetch(sql)).toEqual(expected));

it.each([
  ['select 1; fetch c', true],
  ['declare c cursor for select 1', true],
  ['select name from pg_cursors', true],
  [`select cursor_to_xml('c', 1, true, true, '')`, true],
  ['fetch d', false],
  ['update t set i = 1', false],
])('whether %s may use the cursor c', (sql, expected) =>
  expect(mayUseCursor(classify(sql), 'c', false)).toBe(expected),
);

it.each([
  ['declare c no scroll cursor with hold for select 1', true],
  ['declare c cursor with hold for select 1', false],
  ['declare c no scroll cursor for select 1', false],
  ['declare c binary no scroll cursor with hold for select 1', false],
  ['declare c no scroll cursor with hold for select random()', false],
  [`declare c no scroll cursor with hold for select nextval('s')`, false],
])('whether the rows of %s can be buffered', (sql, expected) =>
  expect(classify(sql).effects.some(effect => 'isBufferable' in effect)).toBe(expected),
);
