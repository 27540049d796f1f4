import { expect, test } from 'vitest';
import { type ParsedQuery, SqlClassifier, splitTransactionQuery } from '../../src/index.ts';
import { loadParser } from '../parser.ts';

const classifier = new SqlClassifier({ parser: await loadParser() });
const classify = (sql: string): ParsedQuery => classifier.classifyText(sql).parsed;
const split = (sql: string, isInTransaction = false) =>
  splitTransactionQuery(sql, classify(sql), isInTransaction, classify);

test('each part keeps its position in the string', () => {
  expect(split('begin;select 1; commit;\n')).toEqual(['begin;', '      select 1;', '                commit;\n']);
});

test('adjacent settings and adjacent reads stay together', () => {
  const parts = split('savepoint s; set local jit = off; select 1; select 2; release s', true);
  expect(parts?.map(part => part.trim())).toEqual([
    'savepoint s; set local jit = off;',
    'select 1; select 2;',
    'release s',
  ]);
  expect(split('select 1; select 2', true)).toBeNull();
});

test.each([
  ['an implicit transaction', 'set local jit = off; select 1'],
  ['a statement before BEGIN', 'select 1; begin'],
  ['a statement after the end', 'begin; commit; select 1'],
  ['a second BEGIN', 'begin; begin'],
  ['a write', 'begin; select 1; delete from t'],
  ['the time', 'begin; select now()'],
  ['its own text', 'begin; select current_query()'],
  ['a hint', '/* understudy:consistency=eventual */ begin; select 1'],
  ['a semicolon in a literal', "begin; select ';'"],
  ['a statement in a comment', 'begin; select 1 -- ; select 2'],
  ['a backslash', "begin; select '\\n'"],
  ['a character beyond ASCII', "begin; select 'é'"],
  ['too many statements', `begin${'; select 1'.repeat(32)}`],
])('a string with %s is not split', (_, sql) => {
  expect(split(sql)).toBeNull();
});
