import { expect, it } from 'vitest';
import { buildExplainCommand } from '../src/model/explain.ts';

it.each([
  ['select a from t1 order by 1;', 'EXPLAIN select a from t1 order by 1;'],
  [
    "select a from t where b = $1 and c = '' and d in(1)limit 1",
    'EXPLAIN (GENERIC_PLAN) select a from t where b = $1 and c = $2 and d in($3)limit $4;',
  ],
  [
    `delete from "a = 1" where age > interval ''`,
    'EXPLAIN (GENERIC_PLAN) delete from "a = 1" where age > $1::interval;',
  ],
])('builds the EXPLAIN command for %s', (text, command) => expect(buildExplainCommand(text)).toBe(command));

it.each([
  'select 1;drop table t',
  'select 1 \\! id',
  'select "\u0015"',
  'select a,b…',
  'analyze delete from t',
  'insert into t(a,b)values(1)',
])('no command is offered for %j', text => expect(buildExplainCommand(text)).toBeNull());
