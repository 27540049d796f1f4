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
