import { expect, it } from 'vitest';
import { findStatementEnds } from '../../src/syntax/statement-ends.ts';

it.each([
  '',
  ';; select 1^ ;; select 2^ -- ;',
  `select ';', $$;$$, E'\\';', "ü;"^ /* ; */; end^;`,
  "create table t as select E'(', N';'^; select begin atomic^; reset all^",
  'create rule r as on insert to t do (notify a; notify b)^; reset all^',
  'create function f() returns int begin atomic select case when true then 1 end; select 2; end^; end^',
  'create procedure p() begin atomic end^; begin^; end^',
])('statements end at the marks: %s', marked => {
  const parts = marked.split('^');
  const ends = parts.slice(1).map((_, i) => Buffer.byteLength(parts.slice(0, i + 1).join('')));
  expect(findStatementEnds(Buffer.from(parts.join('')))).toEqual(ends);
});
