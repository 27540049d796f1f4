// The weighted statement templates from which scenarios are generated.

import type { SeededRandom } from '../../../packages/core/test/sim/random.ts';
import type { Feature } from './features.ts';
import type { GeneratedSchema } from './schema.ts';

/** The inputs for generating a statement. */
export interface GeneratorContext {
  readonly r: SeededRandom;
  readonly world: GeneratedSchema;
  readonly on: (feature: Feature) => boolean;
}

type SqlGenerator = (context: GeneratorContext) => string;

/** A statement template with its relative frequency and the feature it requires. */
interface StatementTemplate {
  readonly feature: Feature | null;
  readonly weight: number;
  readonly make: SqlGenerator;
}

const oneOf =
  (...texts: readonly string[]): SqlGenerator =>
  ({ r }) =>
    r.pick(texts);

const relation: SqlGenerator = ({ r, world }) => r.pick(world.relations);
const value: SqlGenerator = ({ r, world }) => (world.values.length === 0 ? `'v'` : r.pick(world.values));
const id: SqlGenerator = ({ r }) => String(r.int(1, 4));

export const READS: readonly StatementTemplate[] = [
  { feature: null, weight: 8, make: p => `select * from ${relation(p)}` },
  { feature: null, weight: 3, make: p => `select name from ${relation(p)} where id = ${id(p)}` },
  { feature: null, weight: 2, make: p => `select count(*) from ${relation(p)}` },
  {
    feature: null,
    weight: 1,
    make: p => `select a.id, b.name from ${relation(p)} a join ${relation(p)} b on a.id = b.id`,
  },
  { feature: null, weight: 5, make: p => `select ${value(p)} as v` },
  { feature: null, weight: 1, make: p => `select id, ${value(p)} as v from w§a.item order by id limit 2` },
  { feature: null, weight: 2, make: () => 'select * from w§a.log order by i' },
  { feature: 'unlogged', weight: 1, make: () => 'select * from w§a.scratch' },
  {
    feature: 'sequences',
    weight: 2,
    make: oneOf(
      'select last_value, is_called from w§a.seq',
      `select last_value from pg_sequences where schemaname = 'w§a' and sequencename = 'seq'`,
    ),
  },
  {
    feature: 'settings',
    weight: 3,
    make: oneOf(
      `select current_setting('app¤.who', true) as who`,
      'show search_path',
      'show timezone',
      `select '2020-01-02 03:04:05+00'::timestamptz as t`,
      `select current_user::text as u, session_user::text as s`,
      `select current_setting('transaction_read_only') as ro, current_setting('transaction_isolation') as level`,
      `select '1 day 2 hours'::interval as i`,
      `select name, setting from pg_settings where source = 'session' and name not like 'understudy%' order by name`,
    ),
  },
  { feature: 'cursors', weight: 1, make: () => 'select name, is_holdable from pg_cursors order by name' },
  {
    feature: 'sql-prepared',
    weight: 1,
    make: () => 'select name, statement from pg_prepared_statements where from_sql order by name',
  },
  { feature: 'notifications', weight: 1, make: () => 'select * from pg_listening_channels()' },
  {
    feature: 'temporary',
    weight: 1,
    make: () =>
      `select relname from pg_class where relpersistence = 't' and pg_table_is_visible(oid) and relkind = 'r' order by 1`,
  },
  {
    feature: 'locks',
    weight: 1,
    make: () => `select classid, objid, mode from pg_locks where locktype = 'advisory' and classid = ¤ order by 2, 3`,
  },
  {
    feature: 'ddl',
    weight: 1,
    make: () =>
      `select column_name, data_type from information_schema.columns where table_schema = 'w§a' and table_name = 'item' order by ordinal_position`,
  },
];

export const WRITES: readonly StatementTemplate[] = [
  {
    feature: null,
    weight: 4,
    make: p =>
      `insert into w§a.item(id, name) values (${p.r.int(1, 9)}, 'i') on conflict (id) do update set n = item.n + 1 returning id, n`,
  },
  {
    feature: null,
    weight: 3,
    make: p => `update w§a.item set name = name || '${p.r.pick(['x', 'y'])}' where id = ${id(p)}`,
  },
  { feature: null, weight: 2, make: p => `delete from w§a.item where id = ${id(p)}` },
  { feature: null, weight: 2, make: () => `insert into w§a.log(what) values ('w') returning i` },
  {
    feature: null,
    weight: 1,
    make: p =>
      `with w as (insert into w§b.item values (${p.r.int(3, 9)}, 'c') on conflict do nothing returning id) select * from w`,
  },
  { feature: null, weight: 1, make: p => `select id, name from w§a.item where id = ${id(p)} for update` },
  {
    feature: null,
    weight: 5,
    make: p =>
      p.world.writes.length === 0
        ? `update w§b.item set n = n + 1`
        : p.r.pick(p.world.writes.filter(sql => !sql.startsWith('copy'))),
  },
  { feature: 'unlogged', weight: 1, make: p => `update w§a.scratch set id = id + ${id(p)} returning id` },
  {
    feature: 'sequences',
    weight: 2,
    make: oneOf(`select nextval('w§a.seq')`, `select nextval('w§a.seq')`, `select setval('w§a.seq', 7)`),
  },
  {
    feature: 'notifications',
    weight: 1,
    make: oneOf('notify c§', `notify c§, 'word'`, `select pg_notify('c§', 'called')`),
  },
];

const SETTINGS = [
  `app¤.who = 'one'`,
  `app¤.who = 'two'`,
  `app¤.who = 'nobody'`,
  'search_path = w§a, public',
  'search_path = w§b, public',
  `timezone = 'America/New_York'`,
  `datestyle = 'German'`,
  `intervalstyle = 'postgres_verbose'`,
  'extra_float_digits = 0',
  `bytea_output = 'escape'`,
  `application_name = 'name¤'`,
];

export const SESSION_STATEMENTS: readonly StatementTemplate[] = [
  { feature: 'settings', weight: 6, make: p => `set ${p.r.pick(SETTINGS)}` },
  { feature: 'settings', weight: 2, make: p => `set local ${p.r.pick(SETTINGS)}` },
  { feature: 'settings', weight: 2, make: p => `reset ${p.r.pick(SETTINGS).split(' ')[0]}` },
  {
    feature: 'settings',
    weight: 2,
    make: oneOf(
      `select set_config('app¤.who', 'three', false)`,
      `select set_config('TimeZone', 'Asia/Tokyo', false)`,
      `select set_config('search_path', 'w§b', true)`,
      `select set_config('app¤.who', 'four', true)`,
    ),
  },
  {
    feature: 'settings',
    weight: 1,
    make: oneOf('set standard_conforming_strings = off', 'set standard_conforming_strings = on', `select 'a\\b' as s`),
  },
  {
    feature: 'read-only',
    weight: 1,
    make: oneOf(
      'set default_transaction_read_only = on',
      'reset default_transaction_read_only',
      'set default_transaction_read_only = off',
    ),
  },
  {
    feature: 'errors',
    weight: 1,
    make: oneOf('set session_replication_role = origin', 'reset session_replication_role', 'set log_statement = none'),
  },
  {
    feature: 'messages',
    weight: 1,
    make: oneOf(
      'set client_min_messages = debug1',
      'set client_min_messages = log',
      'reset client_min_messages',
      'set log_duration = on',
    ),
  },
  {
    feature: 'roles',
    weight: 3,
    make: oneOf(
      'set role twin_ann',
      'set role none',
      'reset role',
      'set local role twin_ann',
      'set session authorization twin_ann',
      'reset session authorization',
    ),
  },
  {
    feature: 'discard',
    weight: 1,
    make: oneOf(
      'discard all',
      'discard temp',
      'discard plans',
      'discard sequences',
      'reset all',
      'select pg_advisory_unlock_all(); close all; unlisten *; reset all',
    ),
  },
  { feature: 'sequences', weight: 2, make: oneOf(`select currval('w§a.seq')`, 'select lastval()') },
  {
    feature: 'locks',
    weight: 3,
    make: p =>
      `select ${p.r.pick(['pg_try_advisory_lock', 'pg_try_advisory_lock', 'pg_advisory_unlock', 'pg_try_advisory_xact_lock', 'pg_try_advisory_lock_shared'])}(¤, ${p.r.int(1, 2)})`,
  },
  { feature: 'locks', weight: 1, make: oneOf('select pg_advisory_unlock_all()') },
  { feature: 'notifications', weight: 2, make: oneOf('listen c§', 'listen c§', 'unlisten c§', 'unlisten *') },
  {
    feature: 'temporary',
    weight: 3,
    make: oneOf(
      'create temp table mine(id int, name text)',
      `create temp table mine as select 5 as id, 'mine'::text as name`,
      `create temp table item as select 6 as id, 'hides'::text as name`,
      'create temp view mine_too as select 7 as id',
      'drop table if exists mine',
      'select * from mine',
      'insert into mine values (8) returning id',
      'create temp table gone(id int) on commit drop',
    ),
  },
  {
    feature: 'sql-prepared',
    weight: 4,
    make: oneOf(
      'prepare q as select * from w§a.item order by id',
      'prepare q(int) as select name from item where id = $1',
      'execute q',
      'execute q(1)',
      'execute q1',
      'deallocate q',
      'deallocate all',
    ),
  },
  {
    feature: 'cursors',
    weight: 4,
    make: oneOf(
      'declare k cursor for select id from w§a.item order by id',
      'declare k cursor with hold for select id, name from w§a.item order by id',
      'declare k scroll cursor with hold for select generate_series(1, 5) as g',
      'fetch 1 from k',
      'fetch 2 from k',
      'fetch backward 1 from k',
      'move 1 in k',
      'close k',
      'close all',
    ),
  },
  {
    feature: 'snapshots',
    weight: 3,
    make: oneOf(
      'select pg_export_snapshot()',
      `begin isolation level repeatable read read only; set transaction snapshot '£'`,
      `set transaction snapshot '£'`,
    ),
  },
  {
    feature: 'role-defaults',
    weight: 4,
    make: oneOf(
      'alter role r§ set search_path = w§b',
      `alter role r§ set app¤.who = 'role'`,
      'alter role r§ set default_transaction_read_only = on',
      'alter role r§ reset all',
      `set scram_iterations = 1; drop role r§; create role r§ login password 'twin'`,
    ),
  },
  { feature: 'blocks', weight: 2, make: p => `do $$ begin perform ${value(p)}; end $$` },
  {
    feature: 'errors',
    weight: 3,
    make: oneOf(
      'select 1 / 0',
      'selec 1',
      'select * from nowhere',
      `select 'x'::int`,
      `insert into w§a.item values (1, 'twice')`,
      'commit prepared $$none$$',
    ),
  },
  {
    feature: null,
    weight: 1,
    make: oneOf(
      'select 1 as one',
      '',
      ';',
      '/* ping */',
      'select',
      'values (1), (2)',
      'table w§a.item',
      'explain (costs off) select 1',
    ),
  },
];

const BEGINS = ['begin', 'begin', 'begin', 'start transaction'];
const ISOLATED = [
  'begin isolation level repeatable read',
  'begin isolation level serializable',
  'set transaction isolation level repeatable read',
  'set transaction isolation level serializable',
  'set transaction read write',
  'set session characteristics as transaction isolation level repeatable read',
  'set session characteristics as transaction isolation level read committed',
];
const READ_ONLY = [
  'begin read only',
  'begin read only',
  'begin isolation level repeatable read read only',
  'start transaction read only',
  'set transaction read only',
  'begin isolation level serializable read only deferrable',
];

export const TRANSACTIONS: readonly StatementTemplate[] = [
  { feature: 'transactions', weight: 6, make: oneOf(...BEGINS) },
  { feature: 'transactions', weight: 6, make: oneOf('commit', 'commit', 'end', 'rollback') },
  { feature: 'transactions', weight: 2, make: oneOf('savepoint s', 'rollback to s', 'release s') },
  { feature: 'read-only', weight: 4, make: oneOf(...READ_ONLY) },
  { feature: 'isolation', weight: 2, make: oneOf(...ISOLATED) },
  {
    feature: 'chains',
    weight: 2,
    make: oneOf('commit and chain', 'rollback and chain', 'commit; begin', 'commit; begin read only'),
  },
];

/** The writes that a job sends directly to the primary, bypassing the router. */
export const DIRECT_WRITES: readonly string[] = [
  `insert into w§a.item(id, name) values (11, 'past') on conflict do nothing`,
  `insert into w§a.log(what) values ('past')`,
  `with w as (insert into w§a.log(what) values ('told') returning i) select pg_notify('c§', i::text) from w`,
];

export const DDL: readonly StatementTemplate[] = [
  {
    feature: 'ddl',
    weight: 4,
    make: oneOf(
      `alter table w§a.item add column more text default 'm'`,
      'alter table w§a.item drop column more',
      'alter table w§a.item alter column n type real',
      'alter table w§a.item alter column n type bigint',
      'alter table w§a.item alter column n type text',
      'alter table w§a.item rename column name to title',
      'alter table w§a.item rename column title to name',
      `drop table w§b.item; create table w§b.item(name text, id int); insert into w§b.item values ('new', 1)`,
      'alter table w§b.item rename to item_old; create table w§b.item(id int, name text)',
      'create index on w§a.item(name)',
      `create or replace function w§a.f1(x int) returns text stable language sql as $$ select 'replaced' $$`,
      `create or replace view w§a.v1 as select id, 'replaced'::text as name from w§a.item`,
      'truncate w§b.item',
      'alter table w§a.item add check (id > 0)',
      'analyze w§a.item',
    ),
  },
];

/** Generates a statement from a template chosen by weight. Returns null if no template is enabled. */
export function pickStatement(templates: readonly StatementTemplate[], context: GeneratorContext): string | null {
  const enabled = templates.filter(({ feature }) => feature === null || context.on(feature));
  let at = context.r.next() * enabled.reduce((sum, { weight }) => sum + weight, 0);
  for (const { weight, make } of enabled) {
    at -= weight;
    if (at < 0) return make(context);
  }
  return null;
}
