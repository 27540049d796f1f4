import { beforeAll, describe, expect, it } from 'vitest';
import { SqlClassifier, type SqlParser } from '../../src/index.ts';
import { loadParser } from '../parser.ts';
import {
  ANY,
  APP,
  call,
  cascade,
  GUEST,
  read,
  type SampleCatalog,
  snapshotOf,
  typeOf,
  write,
} from './sample-catalog.ts';

let parser: SqlParser;
beforeAll(async () => {
  parser = await loadParser();
});

/** `schema` has objects that change unknown settings, under names that the schema `shop` or PostgreSQL also has. */
const withNamesakesIn = (schema: string): SampleCatalog => ({
  relations: [
    { id: 10, name: 'item' },
    { id: 11, schema, name: 'item' },
  ],
  functions: [
    {
      id: 1,
      schema,
      name: 'count',
      isCallableAsField: true,
      isImmutable: true,
      source: 'select set_config($1, current_setting($2), false)',
    },
    { id: 2, name: 'total', source: 'select count(*) from item' },
    { id: 3, name: 'total_as_app', definer: APP, source: 'select count(*) from item' },
  ],
  operators: [{ id: 1, schema, name: '+' }],
  types: [{ id: 20, schema, name: 'text' }],
  dependencies: [
    [read(11), call(1)],
    [typeOf(20), call(1)],
  ],
  builtinCalls: [],
});

const sideEffectsOf = (catalog: SampleCatalog, role: string, sql: string): string =>
  new SqlClassifier({ parser, facts: snapshotOf(catalog, role) }).classifyText(sql).parsed.sideEffects;

describe.each([
  ['private', 'app', 'nothing'],
  ['private', 'guest', 'unknown'],
  ['private', 'staff', 'unknown'],
  ['private', 'admin', 'unknown'],
  ['private', 'deputy', 'unknown'],
  ['private', 'created_a_moment_ago', 'unknown'],
  ['other', 'app', 'unknown'],
  ['pg_temp_3', 'app', 'nothing'],
  ['pg_temp_3', 'admin', 'nothing'],
])('objects in the schema %s, for the role %s, have the side effect %s', (schema, role, expected) => {
  const catalog = withNamesakesIn(schema);

  it.each([
    'select count(*)',
    'select 1 + 1',
    'select * from item',
    'select 1::text',
    'select i.count from shop.item i',
    'select total()',
    'do $$ begin perform count(*); end $$',
    'truncate item cascade',
  ])('%s', sql => expect(sideEffectsOf(catalog, role, sql)).toBe(expected));

  it('and the properties of all code agree', () => {
    const { readsSettings, hasSessionDependentPlans } = snapshotOf(catalog, role);
    expect([readsSettings, hasSessionDependentPlans]).toEqual([expected === 'unknown', expected === 'unknown']);
  });
});

describe('an object in a schema that the role cannot use', () => {
  const catalog = withNamesakesIn('private');

  it.each<[string, string, Partial<SampleCatalog>]>([
    ['a policy', 'select * from shop.item', { dependencies: [[read(10), call(1)]] }],
    ['a trigger', 'delete from shop.item', { dependencies: [[write(10), call(1)]] }],
    ['an implicit cast', 'select 1', { dependencies: [[ANY, call(1)]] }],
    [
      'a SECURITY DEFINER function',
      'select total()',
      {
        functions: [
          catalog.functions[0]!,
          { id: 2, name: 'total', definer: GUEST, source: 'select count(*) from item' },
        ],
      },
    ],
    [
      'a trigger that the action of a foreign key fires',
      'delete from shop.item',
      {
        dependencies: [
          [write(10), cascade(11)],
          [write(11), call(2)],
        ],
      },
    ],
  ])('counts if %s leads to it', (_, sql, change) => {
    const changed = { ...catalog, ...change };
    expect([sideEffectsOf(changed, 'app', sql), sideEffectsOf(changed, 'app', 'truncate item cascade')]).toEqual([
      'unknown',
      'unknown',
    ]);
  });

  it('does not count inside a function that runs as that role', () => {
    expect(sideEffectsOf(catalog, 'guest', 'select total_as_app()')).toBe('nothing');
  });
});

it('a temporary function counts for the statement that names it, and for a table that uses it', () => {
  const catalog = withNamesakesIn('pg_temp_3');
  expect(sideEffectsOf(catalog, 'app', 'select pg_temp.count(1, 2)')).toBe('unknown');
  expect(sideEffectsOf({ ...catalog, dependencies: [[write(10), call(1)]] }, 'app', 'delete from item')).toBe(
    'unknown',
  );
});

it.each([
  ['state', 'pg_temp.f(out n int)', '', 'select pg_temp.f()'],
  ['unknown', 'pg_temp.f()', '', 'select pg_temp.f(), pg_temp.f(1)'],
  ['unknown', 'pg_temp.f()', '', 'select pg_temp.f(), pg_temp.g()'],
  ['unknown', 'pg_temp.f()', '', 'select pg_temp_3.f()'],
  ['unknown', 'pg_temp.f()', '', 'rollback; select pg_temp.f()'],
  ['unknown', 'pg_temp.f(n int)', '', 'select pg_temp.f()'],
  ['unknown', 'shop.f()', '', 'select pg_temp.f()'],
  ['unknown', 'pg_temp.f()', "set app.x = 'y'", 'select pg_temp.f()'],
])('the side effects are %s if a query creates %s %s and runs %s', (expected, signature, clause, rest) => {
  const sql = `create function ${signature} returns int ${clause} as 'begin end' language plpgsql; ${rest}`;
  expect(sideEffectsOf(withNamesakesIn('pg_temp_3'), 'app', sql)).toBe(expected);
});

describe('in a database with too many functions to follow dynamic SQL', () => {
  const enlarge = (catalog: SampleCatalog): SampleCatalog => ({
    ...catalog,
    functions: [
      ...catalog.functions,
      ...Array.from(
        { length: 10_000 },
        (_, i) => ({ id: 100 + i, name: `f${i}`, kind: 'trusted', language: 'c', isImmutable: true }) as const,
      ),
    ],
  });
  const dynamicSql = "do $$ begin execute 'delete from ' || quote_ident(t); end $$";

  it.each([
    ['private', [], 'unknown'],
    ['pg_temp_3', [], 'nothing'],
    ['pg_temp_3', [[write(10), call(1)]], 'unknown'],
  ] as const)('code in %s with the dependencies %j counts as %s', (schema, dependencies, expected) => {
    const catalog = enlarge({ ...withNamesakesIn(schema), dependencies });
    expect([dynamicSql, 'truncate item cascade'].map(sql => sideEffectsOf(catalog, 'app', sql))).toEqual([
      expected,
      expected,
    ]);
    expect(sideEffectsOf(catalog, 'app', 'select total()')).toBe('nothing');
  });
});
