import { beforeAll, expect, it } from 'vitest';
import { type ParsedQuery, SqlClassifier, type SqlParser } from '../../src/index.ts';
import { loadParser } from '../parser.ts';
import {
  ANY,
  ARRAY_OID_OFFSET,
  call,
  read,
  type SampleCatalog,
  type SampleFunction,
  type SampleSignature,
  snapshotOf,
  typeOf,
  write,
} from './sample-catalog.ts';

let parser: SqlParser;
beforeAll(async () => {
  parser = await loadParser();
});

const [MOOD, MOOD_DOMAIN, WHIM, SHAPE, PLAIN] = [70, 71, 72, 73, 74];
const harmless = (id: number, name: string, signature: SampleSignature): SampleFunction => ({
  id,
  name,
  kind: 'trusted',
  language: 'c',
  isImmutable: true,
  signature,
});
const volatile = (id: number, name: string, signature: SampleSignature): SampleFunction => ({
  id,
  name,
  kind: 'volatile',
  language: 'c',
  signature,
});

// The types in signatures. A composite type has the ID of its relation.
const builtIn = null;
const mood = typeOf(MOOD);
const pair = read(12);

/** The volatile overloads take the enum `mood`, the composite type `pair`, the type `shape`, or more arguments. */
const CATALOG: SampleCatalog = {
  relations: [
    { id: 10, name: 'item' },
    { id: 11, name: 'moods' },
    { id: 12, name: 'pair', kind: 'composite' },
    { id: 13, name: 'pairs' },
    { id: 14, name: 'whims' },
    { id: 15, name: 'checked_moods' },
    { id: 16, name: 'guesses' },
  ],
  functions: [
    harmless(1, 'size', { parameters: [builtIn] }),
    volatile(2, 'size', { parameters: [mood] }),
    volatile(3, 'size', { parameters: [pair] }),
    volatile(4, 'same_mood', { parameters: [mood, mood] }),
    harmless(5, 'best_mood', { parameters: [], results: [mood] }),
    harmless(6, 'pad', { parameters: [builtIn] }),
    volatile(7, 'pad', { parameters: [builtIn, builtIn, builtIn], optionalCount: 1 }),
    volatile(8, 'lower', { parameters: [mood] }),
    volatile(9, 'only_mood', { parameters: [mood] }),
    harmless(20, 'draw', { parameters: [builtIn] }),
    volatile(21, 'draw', { parameters: [typeOf(SHAPE)] }),
    volatile(22, 'add_moods', { parameters: [mood, mood], results: [mood] }),
    { id: 23, name: 'guess', kind: 'stateful', language: 'c' },
    { id: 24, name: 'guess_twice', source: 'select guess(), guess()' },
  ],
  operators: [
    { id: 4, name: '=' },
    { id: 22, name: '+' },
  ],
  types: [
    { id: MOOD, name: 'mood' },
    { id: MOOD_DOMAIN, name: 'good_mood' },
    { id: WHIM, name: 'whim' },
    { id: SHAPE, name: 'shape' },
    { id: PLAIN, name: 'plain' },
  ],
  implicitCasts: [
    [typeOf(WHIM), mood],
    [ANY, typeOf(SHAPE)],
  ],
  dependencies: [
    [read(11), mood],
    [read(13), pair],
    [read(14), typeOf(WHIM)],
    [read(15), typeOf(MOOD_DOMAIN)],
    [typeOf(MOOD_DOMAIN), mood],
    [write(16), call(23)],
  ],
  builtinCalls: [],
};

const classify = (sql: string): ParsedQuery =>
  new SqlClassifier({ parser, facts: snapshotOf(CATALOG) }).classifyText(sql).parsed;

it.each([
  'select 1',
  'select * from item where a = $1',
  "select * from item where 1 = 1 and 'a' = b and c in ('x', 'y') and $1 = ''",
  'select a + 1, a + b from item join item other using (a) where a in (select b from item)',
  'select size(a), size(abs(a)), size($1::int), size(i.a) from item i',
  'select lower(a) from item',
  'select pad(a), pad(abs(1)) from item',
  'with made as (select a from item) select size(a) from made',
])('no volatile overload can be called by %s', sql => {
  expect(classify(sql)).toMatchObject({ destination: 'replica', sideEffects: 'nothing' });
});

it.each([
  ['a column', 'select size(m) from moods'],
  ['a column, by an operator', 'select from moods where m = $1'],
  ['a column, by USING', 'select from moods join moods other using (m)'],
  ['a domain', 'select size(m) from checked_moods'],
  ['an implicit cast', 'select size(w) from whims'],
  ['an implicit cast from a built-in type', 'select draw(a) from item'],
  ['a named type', 'select size(a::mood) from item'],
  ['a named array type', 'select size(unnest(a::_mood)) from item'],
  ['the result of a function', 'select size(best_mood())'],
  ['the row type of a table', 'select size((null::moods).m)'],
  ['a string', "select size('sad')"],
  ['a string with a collation', `select size('sad' collate "C")`],
  ['a cast to unknown', "select size('sad'::unknown)"],
  ['NULL', 'select size(null)'],
  ['a parameter', 'select lower($1)'],
  ['a named argument', 'select size(m => a) from item'],
  ['two strings', "select 'a' + 'b'"],
  ['two strings and a qualified operator', "select 'a' operator(shop.=) 'b'"],
  ['a composite column', 'select size(p) from pairs'],
  ['a row', 'select size(row(a, b)) from item'],
  ['a row of constants', 'select size((1, 2))'],
  ['a row that ends with constants', 'select size((a + 1, 2)) from item'],
  ['a row of a call and a constant', 'select size((abs(1), (2)))'],
  ['the row of a subquery', 'select size(s) from (select 1, 2) s'],
  ['the row of a WITH query', 'with s as (select 1, 2) select size(s) from s'],
  ['field notation', 'select size(a), (a).size from item'],
  ['a second call', "select size(a), size('sad') from item"],
  ['two arguments', 'select pad(a, b) from item'],
  ['two constants', 'select pad(1, 2)'],
  ['a call and a constant', 'select pad(abs(1), (2))'],
  ['a typed constant and another', "select pad(date '2020-01-01', 2)"],
  ['WITHIN GROUP', 'select pad(a) within group (order by b) from item'],
  ['arguments that no overload accepts', 'select only_mood(a) from item'],
])('a volatile overload can be called through %s', (_, sql) => {
  expect(classify(sql)).toMatchObject({ destination: 'primary', sideEffects: 'state' });
});

it.each([
  ['insert into item values (size(a))', 'nothing'],
  ['update item set a = 1 where b = $1', 'nothing'],
  ['update moods set a = 1 where m = $1', 'state'],
  ['select guess_twice()', 'permanent'],
  ['create index on item (a)', 'nothing'],
  ['create extension cube', 'state'],
  ['vacuum', 'state'],
  ['truncate item', 'nothing'],
  ['truncate missing', 'state'],
  ['truncate item cascade', 'permanent'],
  ['truncate guesses', 'permanent'],
  ['alter table item add b int default guess()', 'permanent'],
  ['create trigger t after insert on item execute function guess_twice()', 'permanent'],
  ["create function f() returns int language sql as 'select guess()'", 'state'],
  ["create function pg_temp.f() returns int language sql as 'select guess()'", 'permanent'],
  ["create function f() returns int language sql as 'select abs(1)'", 'nothing'],
])('%s has the side effect %s', (sql, sideEffects) => {
  expect(classify(sql).sideEffects).toBe(sideEffects);
});

it.each([
  ['select size(a), size(i.a), lower(abs(a)) from item i', null, 'replica'],
  ['with w as (select a from item) select size(w.a) from w', null, 'replica'],
  ['select size(m) from moods', null, 'primary'],
  ['select size(best_mood())', null, 'primary'],
  ['select size(a), size(null) from item', null, 'primary'],
  ["select size('sad')", null, 'primary'],
  ['select size(row(1, 2))', null, 'primary'],
  ['select size(s) from (select 1, 2) as s', null, 'primary'],
  ['select size(s.*) from (select 1, 2) s', null, 'primary'],
  ['with w as (select 1, 2) select size(s) from w s', null, 'primary'],
  ['fetch c into r; return size(r.m)', null, 'primary'],
  ['select size(argument)', 'mood', 'primary'],
  ['select size(argument)', 'anyelement', 'primary'],
])('a function with the source %s and the parameter %s runs on the %s', (source, parameter, destination) => {
  const signature = { parameters: [builtIn], optionalCount: 1, isGeneric: parameter === 'anyelement' };
  const facts = snapshotOf({
    ...CATALOG,
    functions: [...CATALOG.functions, { id: 30, name: 'f', language: 'plpgsql', source, signature }],
    dependencies: [...CATALOG.dependencies, ...(parameter === 'mood' ? [[call(30), mood] as const] : [])],
  });
  expect(new SqlClassifier({ parser, facts }).classifyText('select f()').parsed.destination).toBe(destination);
});

it.each([
  ['plain', PLAIN, false],
  ['plain[]', PLAIN + ARRAY_OID_OFFSET, false],
  ['mood', MOOD, true],
  ['mood[]', MOOD + ARRAY_OID_OFFSET, true],
  ['whim', WHIM, true],
  ['a row type', 999, true],
])('a parameter of the type %s can reach a volatile overload: %s', (_, oid, expected) => {
  const catalog = snapshotOf({ ...CATALOG, operators: [] });
  expect(catalog.mayParameterTypeAddEffects(oid, classify('select size(p) from (select $1 as p) s'))).toBe(expected);
  expect(catalog.mayParameterTypeAddEffects(oid, classify('select $1'))).toBe(false);
  expect(snapshotOf(CATALOG).mayParameterTypeAddEffects(oid, classify('select $1'))).toBe(expected);
});
