import { beforeAll, describe, expect, it } from 'vitest';
import { runToEnd } from '../../src/classify/parse-statements.ts';
import {
  type CatalogLookup,
  EMPTY_CATALOG_LOOKUP,
  NO_EFFECTS,
  ORDINARY_TABLE_EFFECTS,
  SqlClassifier,
  type SqlParser,
} from '../../src/index.ts';
import { loadParser } from '../parser.ts';
import { findMissedReferences } from '../scanner-bound.ts';

let parser: SqlParser;
beforeAll(async () => {
  parser = await loadParser();
});

const STATEFUL = { primaryReason: 'state', sideEffects: 'unknown' } as const;
const facts: CatalogLookup = {
  ...EMPTY_CATALOG_LOOKUP,
  getFunctionEffects: ({ name }) => (name === 'leak' ? STATEFUL : null),
  getOperatorEffects: name => (name === '~~' ? STATEFUL : NO_EFFECTS),
  getTypeEffects: name => (name === 'checked' ? STATEFUL : NO_EFFECTS),
  getRelationEffects: (schema, name) =>
    schema === 's' && name === 'triggered' ? { ...ORDINARY_TABLE_EFFECTS, writeSideEffects: 'unknown' } : null,
};

const classify = (sql: string, maxBytes = Infinity) =>
  runToEnd(new SqlClassifier({ parser, facts }).analyzeInSteps(Buffer.from(sql), 1_000, maxBytes))?.().classification
    .parsed;

describe.each([
  ['newer syntax', 'lag(a) ignore nulls over ()', Infinity],
  ['a long fingerprint', `a${'[1]'.repeat(22_000)}`, Infinity],
  ['a text over the limit', 'a', 1],
])('the side effects of a statement with %s', (_, expression, maxBytes) => {
  it.each([
    ['state', "select …, leak, 'leak()' /* leak() */ from s.triggered;"],
    ['state', 'with w as (select 1) insert into t select …'],
    ['unknown', 'select …, LEAK /* */ (1)'],
    ['unknown', 'select …, (1)."leak"'],
    ['unknown', 'select …, $1.leak'],
    ['unknown', 'select …, U&"le\\0061k"()'],
    ['unknown', 'select …, a like b'],
    ['unknown', 'select …, cast(a as checked)'],
    ['unknown', "select …, query_to_xml('', true, true, '')"],
    ['unknown', "select …, set_config('seed', '1', true)"],
    ['unknown', 'update s.triggered set a = …'],
    ['unknown', 'select …, insert into temp t'],
    ['unknown', 'select …; select leak()'],
    ['unknown', 'declare c cursor with hold for select …'],
  ])('are %s for %s', (expected, text) => {
    expect(classify(text.replace('…', expression), maxBytes)?.sideEffects ?? 'unknown').toBe(expected);
  });
});

it('classifies each statement of a script whose fingerprint is too long for the parser', () => {
  const statements = [
    'begin',
    ...Array.from({ length: 800 }, (_, i) => `alter table ${'t'.repeat(60)} add column c${i} int`),
    `create function f() returns int language sql as 'select 1 ${' '.repeat(70_000)}'`,
    'insert into t values (1) on conflict (a) do select returning a',
    "set app.a = 'b'",
    'commit',
  ];
  expect(classify(statements.join(';'))!.statements).toEqual(statements.map(each => classify(each)!.statements[0]));
});

it.each([
  "select trim(leading from a), a at time zone 'UTC', a not similar to b, a::double precision, current_date",
  'select a operator(s.+) b, a*-b, a != b, a not between b and c from d.s.t tablesample m(1) order by a using >>',
  'select (a).f, g.setseed, "A""b"(1) from g() g',
  "select json_value(a, '$' returning d), a at local, system_user from json_table(f(), '$' columns (a e)) j",
  'merge into s.t using u on a when matched then delete returning old.a',
])('the scanner finds all references that the parser finds in %s', sql => {
  expect(findMissedReferences(parser, sql)).toEqual([]);
});
