import { beforeAll, describe, expect, it } from 'vitest';
import { analyzeFunctionSource } from '../../src/catalog/function-source.ts';
import { RoleAccess } from '../../src/catalog/role-access.ts';
import { SqlClassifier, type SqlParser } from '../../src/index.ts';
import { loadParser } from '../parser.ts';
import { ACCESS, APP, GUEST, type SampleCatalog, snapshotOf } from './sample-catalog.ts';

let parser: SqlParser;
beforeAll(async () => {
  parser = await loadParser();
});

const sqlSource = (source: string) => analyzeFunctionSource(source, 'sql');

/** `schema` has objects that change unknown settings, under names that the schema `shop` or PostgreSQL also has. */
const withNamesakesIn = (schema: string): SampleCatalog => ({
  relations: [
    [10, 'shop', 'item', ''],
    [11, schema, 'item', ''],
  ],
  functions: [
    [1, schema, 'count', 'source', '1', true, 'sql', true],
    [2, 'shop', 'total', 'source', '1', false, 'sql', false],
    [3, 'shop', 'total_as_app', 'source', '1', false, 'sql', false, APP],
  ],
  operators: [[1, schema, '+']],
  types: [[20, schema, 'text']],
  dependencies: [
    ['r11', 'f1'],
    ['t20', 'f1'],
  ],
  builtinCalls: [],
  sourceFacts: new Map([
    [1, sqlSource('select set_config($1, current_setting($2), false)')],
    [2, sqlSource('select count(*) from item')],
    [3, sqlSource('select count(*) from item')],
  ]),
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
    ['a policy', 'select * from shop.item', { dependencies: [['r10', 'f1']] }],
    ['a trigger', 'delete from shop.item', { dependencies: [['w10', 'f1']] }],
    ['an implicit cast', 'select 1', { dependencies: [['*', 'f1']] }],
    [
      'a SECURITY DEFINER function',
      'select total()',
      { functions: [catalog.functions[0]!, [2, 'shop', 'total', 'source', '1', false, 'sql', false, GUEST]] },
    ],
    [
      'a trigger that the action of a foreign key fires',
      'delete from shop.item',
      {
        dependencies: [
          ['w10', 'c11'],
          ['w11', 'f2'],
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
  expect(sideEffectsOf({ ...catalog, dependencies: [['w10', 'f1']] }, 'app', 'delete from item')).toBe('unknown');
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
        (_, i) => [100 + i, 'shop', `f${i}`, 'trusted', '1', false, 'c', true] as const,
      ),
    ],
  });
  const dynamicSql = "do $$ begin execute 'delete from ' || quote_ident(t); end $$";

  it.each([
    ['private', [], 'unknown'],
    ['pg_temp_3', [], 'nothing'],
    ['pg_temp_3', [['w10', 'f1']], 'unknown'],
  ] as const)('code in %s with the dependencies %j counts as %s', (schema, dependencies, expected) => {
    const catalog = enlarge({ ...withNamesakesIn(schema), dependencies });
    expect([dynamicSql, 'truncate item cascade'].map(sql => sideEffectsOf(catalog, 'app', sql))).toEqual([
      expected,
      expected,
    ]);
    expect(sideEffectsOf(catalog, 'app', 'select total()')).toBe('nothing');
  });
});

it.each([
  ['guest', 'template1', false],
  ['app', 'template1', true],
  ['app', 'guests', false],
  ['guest', 'guests', true],
  ['staff', 'guests', true],
  ['deputy', 'guests', true],
  ['guest', 'created_a_moment_ago', true],
  ['created_a_moment_ago', 'guests', true],
])('%s may drop or copy the database %s: %s', (role, database, expected) => {
  expect(new RoleAccess(ACCESS).mayManageDatabase(role, database)).toBe(expected);
});
