import { expect, it } from 'vitest';
import { PendingDdl, SqlClassifier } from '../../../src/sql/index.ts';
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
  ['create view v as select 1; drop table t', 'any'],
  ['create unlogged table t ()', 'any'],
  ['create unlogged table t as select 1', 'any'],
  ['create table t () using columnar', 'any'],
  ['create table t (m mood)', 'any'],
  ['create table t of pair', 'any'],
  ['create table t (a int default f())', 'any'],
  ['create table t (a int default s.abs(1))', 'any'],
  ['create table t (a bool default pg_try_advisory_lock(1))', 'any'],
  ['create table t (a int check (a @@@ 1))', 'any'],
  ['create table t (a int check (t.f))', 'any'],
  ['create table t (like u)', 'any'],
  ['create table t () inherits (u)', 'any'],
  ['create table t partition of u default', 'any'],
  ['create table t as table u', 'any'],
  ['create index on t (f(a))', 'any'],
  ['alter table t add a mood', 'any'],
  ['alter table t alter a type mood', 'any'],
  ['alter table t add foreign key (a) references u on delete cascade', 'any'],
  ['alter table t set unlogged', 'any'],
  ['alter table t rename to u', 'any'],
  ['drop function f', 'any'],
])('%s is a change of the kind %s', (script, change) => {
  const pending = new PendingDdl();
  for (const statement of classifier.classifyText(script).parsed.statements) pending.apply(statement, false);
  expect(pending.endTransaction(true)).toEqual({ kind: 'committed', change });
});
