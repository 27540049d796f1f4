import { expect, it } from 'vitest';
import { PendingDdl, SqlClassifier } from '../../src/index.ts';
import { loadParser } from '../parser.ts';

const classifier = new SqlClassifier({ parser: await loadParser() });

/** A statement that starts with `!` runs in a transaction that has failed. */
it.each([
  ['begin; drop table t; commit', ['committed']],
  ['begin; select 1; commit', []],
  ['begin; drop table t; rollback; begin; commit', []],
  ['begin; drop table t; !commit; begin; commit', []],
  ['begin; drop table t; commit and chain; commit', ['committed']],
  ['begin; savepoint a; drop table t; rollback to a; commit', []],
  ['begin; savepoint a; drop table t; release a; commit', ['committed']],
  ['begin; drop table t; savepoint a; !rollback to a; commit', ['committed']],
  ['begin; savepoint a; drop table t; savepoint a; rollback to a; commit', ['committed']],
  ['begin; savepoint a; drop table t; savepoint a; release a; rollback to a; commit', []],
  ['begin; savepoint a; rollback to a; drop table t; rollback to a; commit', []],
  ['begin; drop table t; rollback to unseen; commit', ['committed']],
  ["begin; drop table t; prepare transaction 'x'; begin; commit", ['prepared true']],
  ["begin; prepare transaction 'x'", ['prepared false']],
  ["begin; drop table t; !prepare transaction 'x'", []],
])('%s: %j', (script, expected) => {
  const pending = new PendingDdl();
  const outcomes = script.split('; ').flatMap(sql => {
    const [statement] = classifier.classifyText(sql.replace('!', '')).parsed.statements;
    const outcome = pending.apply(statement!, sql.startsWith('!'));
    if (outcome.kind === 'none') return [];
    return outcome.kind === 'prepared' ? `prepared ${outcome.hasDdl}` : outcome.kind;
  });
  expect(outcomes).toEqual(expected);
});

it.each([
  ['create table t (id serial primary key, at timestamptz default now(), a text[] check (a <> $$x$$))', 'plain-tables'],
  ['create table s.t (id bigint generated always as identity, p int references p on delete cascade)', 'plain-tables'],
  ['create table t as select generate_series(1, 9)', 'plain-tables'],
  ['create temp table t as select f(a) from u', 'plain-tables'],
  ['create index on t (lower(a)); alter table t add b int, drop a; truncate t; drop table t', 'plain-tables'],
  ['savepoint a; create view v as select 1; rollback to a; drop table t', 'plain-tables'],
  ['create view v as select 1; drop table t', 'stateless'],
  ['create unlogged table t ()', 'stateless'],
  ['create unlogged table t as select 1', 'any'],
  ['create table t () using columnar', 'stateless'],
  ['create table t (m mood)', 'stateless'],
  ['create table t of pair', 'stateless'],
  ['create table t (a int default f())', 'any'],
  ['create table t (a int default s.abs(1))', 'any'],
  ['create table t (a bool default pg_try_advisory_lock(1))', 'any'],
  ['create table t (a int check (a @@@ 1))', 'stateless'],
  ['create table t (a int check (t.f))', 'stateless'],
  ['create table t (like u)', 'stateless'],
  ['create table t () inherits (u)', 'stateless'],
  ['create table t partition of u default', 'stateless'],
  ['create table t as table u', 'any'],
  ['create index on t (f(a))', 'any'],
  ['alter table t add a mood', 'stateless'],
  ['alter table t alter a type mood', 'stateless'],
  ['alter table t add foreign key (a) references u on delete cascade', 'stateless'],
  ['alter table t set unlogged', 'stateless'],
  ['alter table t rename to u', 'stateless'],
  ['drop function f', 'stateless'],
  ["create function pg_temp.f() returns int language sql as 'select 1'", 'any'],
  ["create function f() returns int language c as 'library'", 'any'],
  ["create function f() returns int language sql set app.x = 1 as 'select 1'", 'any'],
  ['create event trigger e on sql_drop execute function f(); create sequence s', 'any'],
])('%s is a change of the kind %s', (script, change) => {
  const pending = new PendingDdl();
  for (const statement of classifier.classifyText(script).parsed.statements) pending.apply(statement, false);
  expect(pending.endTransaction(true)).toEqual({ kind: 'committed', change });
});
