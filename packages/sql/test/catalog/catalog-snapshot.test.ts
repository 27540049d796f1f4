import { beforeAll, describe, expect, it } from 'vitest';
import { analyzeFunctionSource } from '../../src/catalog/function-source.ts';
import { describeClassificationReason, SqlClassifier, type SqlParser } from '../../src/index.ts';
import { loadParser } from '../parser.ts';
import { ANY, call, read, type SampleCatalog, snapshotOf, typeOf, write } from './sample-catalog.ts';

let parser: SqlParser;
beforeAll(async () => {
  parser = await loadParser();
});

const plpgsql = (source: string) => analyzeFunctionSource(source, 'plpgsql');

/** The catalog of a sample shop database, with tables, views and functions. */
const SHOP: SampleCatalog = {
  relations: [
    { id: 10, name: 'ticket' },
    { id: 11, name: 'tenant_item' },
    { id: 12, name: 'item' },
    { id: 13, name: 'parted' },
    { id: 14, name: 'elsewhere', kind: 'foreign' },
    { id: 15, name: 'counted' },
    { id: 16, name: 'item_id_seq', kind: 'sequence' },
    { id: 17, name: 'deep' },
    { id: 18, name: 'locks' },
    { id: 19, schema: 'pg_catalog', name: 'pg_locks' },
    { id: 20, name: 'shelf' },
    { id: 40, name: 'log' },
    { id: 41, name: 'cache', kind: 'unlogged' },
    { id: 42, schema: 'other', name: 'cache' },
    { id: 43, schema: 'pg_catalog', name: 'pg_class' },
  ],
  functions: [
    { id: 1, name: 'note', source: "insert into shop.log values ('x') returning 1" },
    {
      id: 2,
      name: 'price',
      language: 'plpgsql',
      isCallableAsField: true,
      source: 'begin return (select max(p) from shop.item i where i.id = $1.id); end',
    },
    {
      id: 3,
      name: 'tenant',
      language: 'plpgsql',
      source: "begin perform set_config('shop.tenant', (select 1), false); return 1; end",
    },
    { id: 4, name: 'who', language: 'plpgsql', source: "begin return current_setting('shop.tenant', true); end" },
    { id: 5, name: 'in_python', kind: 'opaque', language: 'plpython3u' },
    { id: 6, name: 'round_trip', language: 'plpgsql', source: 'begin return shop.round_trip(1) + shop.who(); end' },
    { id: 7, name: 'of_extension', kind: 'trusted', language: 'c' },
    {
      id: 8,
      name: 'reprice',
      language: 'plpgsql',
      isCallableAsField: true,
      source: 'begin update shop.item set p = p * 2; return 1; end',
    },
    { id: 9, name: 'checked', source: 'select shop.note($1) is not null' },
  ],
  operators: [{ id: 1, name: '@@@' }],
  types: [{ id: 70, name: 'code' }],
  dependencies: [
    [read(10), call(1)],
    [read(11), call(3)],
    [write(12), call(3)],
    [read(13), read(14)],
    [read(15), read(16)],
    [read(17), read(10)],
    [read(18), read(19)],
    [read(20), read(12)],
    [read(20), call(7)],
    [typeOf(70), call(9)],
  ],
  builtinCalls: [[write(20), 'pg_advisory_lock']],
};

describe('the transitive effects of a statement', () => {
  it.each([
    ['select * from item', 'read', ''],
    ['select * from shop.shelf', 'read', ''],
    ['select * from ticket', 'relation-leads', 'shop.ticket → shop.note() → INSERT'],
    ['select * from shop.deep d, item', 'relation-leads', 'shop.deep → shop.ticket → shop.note() → INSERT'],
    ['select * from tenant_item', 'relation-leads', 'shop.tenant_item → shop.tenant() → sets shop.tenant'],
    ['select (select count(*) from locks)', 'relation-leads', 'shop.locks → pg_catalog.pg_locks → tells of the server'],
    [
      'select last_value from item_id_seq',
      'relation-of-primary',
      'shop.item_id_seq → a sequence, of which replicas are told ahead',
    ],
    [
      'select * from counted',
      'relation-leads',
      'shop.counted → shop.item_id_seq → a sequence, of which replicas are told ahead',
    ],
    ['select * from cache', 'relation-of-primary', 'shop.cache → an unlogged table, which replicas do not have'],
    ['select * from other.cache', 'read', ''],
    ['select * from parted', 'relation-leads', 'shop.parted → shop.elsewhere → a foreign table'],
    ['select * from made_a_moment_ago', 'relation-unknown', 'made_a_moment_ago'],
    ['select * from other.item', 'relation-unknown', 'other.item'],
    ['with made as (select 1) select * from made', 'read', ''],
    ['with ticket as (select 1) select * from ticket', 'relation-leads', 'shop.ticket → shop.note() → INSERT'],
    ['select relname from pg_class', 'read-catalog', ''],
    ['select 1 @@@ 2', 'operator-leads', 'shop.note() → INSERT'],
    ['select 1 operator(shop.@@@) 2', 'operator-leads', 'shop.note() → INSERT'],
    ['select 1 = any (array[1])', 'read', ''],
    ["select 'x'::shop.code", 'type-leads', 'shop.checked() → shop.note() → INSERT'],
    ["select code 'x'", 'type-leads', 'shop.checked() → shop.note() → INSERT'],
    ['select i.price from item i', 'read', ''],
    ['select i.reprice from item i', 'function-leads', 'shop.reprice() → UPDATE'],
    ['select (i).reprice from item i', 'function-leads', 'shop.reprice() → UPDATE'],
    ['select (1).note', 'function-leads', 'shop.note() → INSERT'],
    ['select i.note from item i', 'read', ''],
    ['select who(), round_trip(1), of_extension()', 'read', ''],
    ['select in_python()', 'function-leads', 'shop.in_python() → in a language that is not read'],
    ['select * from item tablesample system (1)', 'read', ''],
    ['select * from item tablesample reprice (1)', 'function-leads', 'shop.reprice() → UPDATE'],
    ['copy (select * from ticket) to stdout', 'relation-leads', 'shop.ticket → shop.note() → INSERT'],
    ['copy item to stdout', 'copy-out', ''],
    ['copy tenant_item to stdout', 'relation-leads', 'shop.tenant_item → shop.tenant() → sets shop.tenant'],
    ['explain select * from ticket', 'explain-write', ''],
  ])('%s: %s %s', (sql, code, detail) => {
    const { parsed } = new SqlClassifier({ parser, facts: snapshotOf(SHOP) }).classifyText(sql);
    expect(parsed.reason).toEqual({ code, detail });
    expect(parsed.destination).toBe(['read', 'read-catalog', 'copy-out'].includes(code) ? 'replica' : 'primary');
  });

  it.each([
    ['select * from item', 'nothing'],
    ['select * from ticket', 'nothing'],
    ['select * from tenant_item', 'settings'],
    ['select note(1)', 'nothing'],
    ["insert into log values ('x')", 'nothing'],
    ['insert into item values (1)', 'settings'],
    ['with i as (delete from item returning *) select * from i', 'settings'],
    ['copy item from stdin', 'settings'],
    ['insert into elsewhere values (1)', 'state'],
    ['select * from elsewhere', 'nothing'],
    ['copy log from stdin', 'nothing'],
    ['insert into shelf values (1)', 'state'],
    ['select reprice(1)', 'settings'],
    ['do $$ begin insert into shop.log values (1); end $$', 'nothing'],
    ['do $$ begin perform shop.tenant(); end $$', 'settings'],
    ["do $$ begin execute 'set ' || 'x.y = 1'; end $$", 'unknown'],
    ["do $$ begin execute 'select 1 from ' || quote_ident(t) || ' where tenant() > 0'; end $$", 'state'],
    ['create index on item (a)', 'state'],
    ['in no grammar', 'unknown'],
  ])('%s has the side effect %s', (sql, leaves) => {
    expect(new SqlClassifier({ parser, facts: snapshotOf(SHOP) }).classifyText(sql).parsed.sideEffects).toBe(leaves);
  });

  it.each([
    ['select * from item', false],
    ['select now()', true],
    ['select current_date - 1', true],
    ['select * from item where made < localtimestamp', true],
    ['select * from offer', true],
    ['select * from best_offer', true],
    ['select is_due(1)', true],
    ['select started()', true],
    ['copy (select * from offer) to stdout', true],
    ['select who()', false],
  ])('the result of %s depends on the time: %s', (sql, dependsOnTime) => {
    const facts = snapshotOf({
      ...SHOP,
      relations: [...SHOP.relations, { id: 21, name: 'offer' }, { id: 22, name: 'best_offer' }],
      functions: [
        ...SHOP.functions,
        { id: 10, name: 'is_due', source: 'select made < current_timestamp from shop.item where id = $1' },
        { id: 11, name: 'started', source: "select 'now'::timestamptz" },
      ],
      dependencies: [...SHOP.dependencies, [read(22), read(21)]],
      builtinCalls: [[read(21), 'the time']],
    });
    expect(new SqlClassifier({ parser, facts }).classifyText(sql).parsed.dependsOnTime).toBe(dependsOnTime);
  });

  it.each([
    ['select 1, now(), current_user', true],
    ['select double(1)', true],
    ['select random()', false],
    ['select clock_timestamp()', false],
    ['select pg_backend_pid()', false],
    ['select inet_client_port()', false],
    ['select * from plain', true],
    ['select * from plain tablesample system (1)', false],
    ['select * from best_offer', false],
    ['select dice()', false],
    ['select 1; select 2', false],
  ])('clients can share an execution of %s: %s', (sql, isShareable) => {
    const facts = snapshotOf({
      ...SHOP,
      relations: [
        ...SHOP.relations,
        { id: 21, name: 'offer' },
        { id: 22, name: 'best_offer' },
        { id: 23, name: 'plain' },
      ],
      functions: [
        ...SHOP.functions,
        { id: 10, name: 'dice', source: 'select ceil(random() * 6)' },
        { id: 11, name: 'double', source: 'select 2 * $1' },
      ],
      dependencies: [...SHOP.dependencies, [read(22), read(21)]],
      builtinCalls: [[read(21), 'an unrepeatable result']],
    });
    expect(new SqlClassifier({ parser, facts }).classifyText(sql).parsed.isShareable).toBe(isShareable);
  });

  it.each([
    ['insert into log values (1)', write(40), true],
    ['with d as (delete from log returning 1) select 1', write(40), true],
    ['update ticket set a = 1', write(40), true],
    ['insert into item select * from log', write(20), false],
    ['insert into item values (1)', ANY, true],
  ])('%s, with a rule on %s, may be rewritten: %s', (sql, id, expected) => {
    const facts = snapshotOf({ ...SHOP, dependencies: [[write(10), write(40)]], rewrittenWrites: [id] });
    expect(new SqlClassifier({ parser, facts }).classifyText(sql).parsed.mayBeRewritten).toBe(expected);
  });

  it('lists the custom settings that code sets', () => {
    expect([...snapshotOf(SHOP).customSettingNames]).toEqual(['shop.tenant']);
  });

  it('treats variables that outlive the call as a permanent side effect', () => {
    const functions = [
      ...SHOP.functions,
      { id: 30, name: 'remember', kind: 'session-variables', language: 'plperl' } as const,
    ];
    const facts = snapshotOf({ ...SHOP, functions });
    expect(new SqlClassifier({ parser, facts }).classifyText("select remember('me')").parsed.sideEffects).toBe(
      'permanent',
    );
  });

  it.each([
    ["select current_setting('shop.tenant')", true, true],
    ["select current_setting('shop.tenant')", false, false],
    ['select max(p) from item', true, true],
    ['select extract(year from $1)', true, false],
    ['select lower($1)', true, false],
    ["select $1 >= 'today'::date", false, true],
  ])('detects session-dependent plans: %s, immutable: %s', (source, isImmutable, keepsPast) => {
    const functions = [{ id: 30, name: 'f', isImmutable, source }];
    const catalog = { ...SHOP, functions };
    expect(snapshotOf(catalog).hasSessionDependentPlans).toBe(keepsPast);
  });

  it('applies implicit casts to every statement', () => {
    const facts = snapshotOf({ ...SHOP, dependencies: [[ANY, call(1)]] });
    const { reason } = new SqlClassifier({ parser, facts }).classifyText('select 1').parsed;
    expect(describeClassificationReason(reason)).toBe(
      'may use a cast that leads to something only the primary can do: shop.note() → INSERT',
    );
  });
});

describe('function source analysis', () => {
  it.each([
    ["begin return upper(x) || 'insert into t'; end", null, 'nothing'],
    ['begin -- delete from t\n return 1; /* update t */ end', null, 'nothing'],
    ['begin return "update"; end', null, 'nothing'],
    ['begin return n.update; end', null, 'nothing'],
    ['begin for r in select * from t for update loop return 1; end loop; end', 'UPDATE', 'nothing'],
    ['begin with d as (delete from t returning 1) select 1 into x from d; end', 'DELETE', 'nothing'],
    ["begin perform nextval('s'); end", 'nextval()', 'nothing'],
    ["begin perform pg_notify('a', 'b'); end", 'pg_notify()', 'nothing'],
    ['begin perform (id).pg_advisory_lock; end', 'pg_advisory_lock()', 'state'],
    ['begin notify a; end', 'NOTIFY', 'nothing'],
    ['begin perform pg_advisory_xact_lock(1); end', 'pg_advisory_xact_lock()', 'nothing'],
    ['begin perform pg_advisory_lock(1); end', 'pg_advisory_lock()', 'state'],
    ['begin return (select count(*) from pg_stat_activity); end', 'pg_stat_activity', 'nothing'],
    ["begin perform set_config('a.b', x, true); end", null, 'transaction'],
    ["begin perform set_config('a.b', x, 'on'); end", null, 'transaction'],
    // `t` could be the name of a function argument.
    ["begin perform set_config('a.b', x, t); end", 'sets a.b', 'settings'],
    ['begin open c for select 1; return c; end', null, 'transaction'],
    ["begin perform pg_catalog.set_config('a.b', f(x, 1), false); end", 'sets a.b', 'settings'],
    ["begin perform set_config('search_path', x, false); end", 'sets search_path', 'state'],
    ['begin perform set_config(name, x, false); end', 'set_config()', 'unknown'],
    ["begin return current_setting('a.b', true); end", null, 'nothing'],
    ["begin return current_setting('transaction_read_only'); end", 'current_setting()', 'nothing'],
    ["begin return current_setting('transaction_' || x); end", 'current_setting()', 'nothing'],
    ["begin set local work_mem = '1MB'; end", null, 'transaction'],
    ["begin set a.b = 'x'; end", 'sets a.b', 'settings'],
    ['begin if x then set session role to y; end if; end', 'sets role', 'state'],
    ['begin reset all; end', 'RESET', 'unknown'],
    ['begin create temp table t (a int) on commit drop; end', 'CREATE', 'state'],
    ['begin execute q; end', 'EXECUTE', 'state'],
    ["begin q := 'set x.y to ' || 1; execute q; end", 'EXECUTE', 'unknown'],
    ["begin execute format('insert into %I values (1)', t); end", 'EXECUTE', 'nothing'],
    ["begin return query execute 'select * from ' || t; end", 'EXECUTE', 'nothing'],
    ["begin execute 'select set_config(''a.b'', $1, false)' using x; end", 'EXECUTE', 'settings'],
    ["begin execute 'select i from ' || quote_ident(t) || ' where pg_try_advisory_lock(i)'; end", 'EXECUTE', 'state'],
    ["begin q := 'select setseed(0.5)'; execute q; end", 'EXECUTE', 'unknown'],
    ["begin execute 'select 1'; raise 'do not reset temp files'; end", 'EXECUTE', 'nothing'],
    ['begin perform setseed(0.5); end', 'setseed()', 'unknown'],
  ])('%s', (source, primaryReason, sideEffects) => {
    expect(analyzeFunctionSource(source, 'plpgsql')).toMatchObject({ primaryReason, sideEffects });
  });

  it.each([
    ["execute 'select count(*) from ' || quote_ident(t)", false],
    ["execute format('select * from %I where i = %L', t, 1)", false],
    ["execute format('select %I()', name)", true],
    ["execute format('select %s from t', what)", true],
    ["execute 'select ' || what", true],
    ["execute 'select ' || quote_ident(name) || '()'", true],
  ])('%s may call any function: %s', (statement, mayCallAnyFunction) => {
    expect(analyzeFunctionSource(`begin ${statement}; end`, 'plpgsql')).toMatchObject({
      mayUseAnyRelation: true,
      mayCallAnyFunction,
    });
  });

  it('collects the names in all fragments of dynamic SQL', () => {
    const { calledNames, identifiers } = plpgsql(
      "begin execute 'select $1::code from ' || quote_ident(t) || ' where a = ''' || quote_ident(a) || ''' and mine(a)'; end",
    );
    expect([calledNames.has('mine'), identifiers.has('code')]).toEqual([true, true]);
  });

  it('truncates identifiers as PostgreSQL does', () => {
    const { calledNames } = analyzeFunctionSource(
      `begin perform ${'n'.repeat(70)}(); perform "${'é'.repeat(32)}"(); end`,
      'plpgsql',
    );
    expect([...calledNames]).toEqual(['n'.repeat(63), 'é'.repeat(31)]);
  });

  it('detects a WITH HOLD cursor, which only a SQL function can declare', () => {
    const source = 'declare c no scroll cursor with hold for select 1';
    expect([
      analyzeFunctionSource(source, 'sql').sideEffects,
      analyzeFunctionSource(source, 'plpgsql').sideEffects,
    ]).toEqual(['state', 'transaction']);
  });
});

describe('dynamic SQL', () => {
  it('does not mistake the text of a RAISE message for a command', () => {
    const executing = "execute format('select 1 from %I', t);";
    expect(plpgsql(`begin raise notice 'it is empty; do not ask again'; ${executing} end`).sideEffects).toBe('nothing');
    expect(plpgsql(`begin raise notice 'x'; q := 'select 1; reset all'; ${executing} end`).sideEffects).toBe('unknown');
  });
});

describe('code that sets a role for its transaction', () => {
  it('does not make the plans of the whole database session-dependent', () => {
    const functions = [
      { id: 30, name: 'f', language: 'plpgsql', source: "begin perform set_config('role', $1, true); end" },
    ];
    expect(snapshotOf({ ...SHOP, functions })).toMatchObject({
      hasSessionDependentPlans: false,
      mayCacheUnshareablePlans: true,
    });
  });
});

it.each([
  ['begin perform set_config(name, value, false); end', true],
  ["begin perform set_config($1, value::text, false); exception when others then raise 'failed: %', name; end", true],
  ['begin perform set_config(value, name, false); end', false],
  ["begin perform set_config(name || '.x', value, false); end", false],
  ['begin name := lower(value); perform set_config(name, value, false); end', false],
  ['begin select 1, value into value, name; perform set_config(name, value, false); end', false],
  ['begin perform set_config(name, value, false) from options; end', false],
  ['update options set n = 1 returning set_config(name, value, false)', false],
  ['declare name text = value; begin perform set_config(name, value, false); end', false],
])('%s passes its first parameter on as the name of a setting: %s', (source, isSettingHelper) => {
  const sideEffects = isSettingHelper ? 'settings' : 'unknown';
  expect(analyzeFunctionSource(source, 'plpgsql', [], 'name')).toMatchObject({ isSettingHelper, sideEffects });
});

it.each([
  ['any_setting', ['*']],
  ['caller', ['*']],
  ['custom_setting', []],
  ['dynamic_insert', []],
])('%s() reaches the computed setting names %j', (name, expected) => {
  const bodies = {
    any_setting: "perform set_config(lower(n), 'x', true)",
    caller: 'perform any_setting(n)',
    custom_setting: "perform set_config('app.' || n, 'x', true)",
    dynamic_insert: "execute format('insert into %I(v) values (1)', n)",
  };
  const functions = Object.entries(bodies).map(([each, body], i) => ({
    id: i + 1,
    name: each,
    language: 'plpgsql',
    source: `begin ${body}; end`,
  }));
  const facts = snapshotOf({ ...SHOP, functions, operators: [], dependencies: [], builtinCalls: [] });
  const { parsed } = new SqlClassifier({ parser, facts }).classifyText(`select ${name}('t')`);
  expect(facts.getReach(parsed.referencedNames).settingNames).toEqual(expected);
});

it('gives queries with the same names one list of definitions, so that many texts take no more memory', () => {
  const relations = ['log', 'cache'].map((name, i) => ({ id: 20_000 + i, name }));
  const facts = snapshotOf({ ...SHOP, relations, functions: [], operators: [], dependencies: [], builtinCalls: [] });
  const classifier = new SqlClassifier({ parser, facts });
  const getNames = (sql: string) => facts.getDefinitionNames(classifier.classifyText(sql).parsed);
  const names = getNames('select a from log');
  expect(names).toMatchObject({ relations: ['log'], hasWrites: false });
  expect(getNames('select b, c from log')).toBe(names);
  expect(getNames('insert into log values (1)')).toMatchObject({ relations: ['log'], hasWrites: true });
  expect(getNames('select a from log, cache')?.relations).toEqual(['log', 'cache']);
});

it.each([
  [499, true],
  [500, false],
])('shares a limited number of lists of definitions: after %i, the first is still shared: %s', (count, isShared) => {
  const relations = Array.from({ length: count }, (_, i) => ({ id: 20_000 + i, name: `t${i}` }));
  const facts = snapshotOf({ ...SHOP, relations, functions: [], operators: [], dependencies: [], builtinCalls: [] });
  const classifier = new SqlClassifier({ parser, facts });
  const getNames = (sql: string) => facts.getDefinitionNames(classifier.classifyText(sql).parsed);
  const [first] = relations.map(({ name }) => getNames(`select a from ${name}`));
  const again = getNames('select b from t0');
  expect([again, again === first]).toEqual([first, isShared]);
});
