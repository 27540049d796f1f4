import { expect, test } from 'vitest';
import { listSettingsInLiterals } from '../../src/catalog/dynamic-sql.ts';
import { analyzeFunctionSource } from '../../src/catalog/function-source.ts';
import { tokenizeSql } from '../../src/syntax/tokenizer.ts';

test.each([
  ['\'SET SESSION App."tenant" TO 7\'', ['app.tenant']],
  ["'select 1; set local a.b=1; reset all'", ['a.b', 'all']],
  ["'set time zone default'", ['timezone']],
  ["'select set_config(''a.b'', x, false)'", ['a.b']],
  ["'set a.b = ' || x", ['a.b']],
  ["'set ' || x", ['?']],
  ["format('set app.%I = 1', x)", ['?']],
  ["format('set %1$I = %2$L', x, y)", ['?']],
  ["format('reset %1$s', x)", ['?']],
  ["'select set_config(name, x, false) from t'", ['?']],
  ["'update t set a = 1'", []],
  ["'Set example.com up, then reset all passwords'", []],
  ["'Set 20% to savings'", []],
  ["'Reset 100%'", []],
  ["'Set 1.5 to 2'", []],
  ["'Set a..b = 1'", []],
  ["'set '", []],
  ['set_config($1, $2, true)', []],
])('the literals in %s mention %j', (sql, names) => {
  expect(listSettingsInLiterals(tokenizeSql(sql))).toEqual(names);
});

test.each([
  ['select command into strict c from t; execute c;', ['?']],
  ['for r in select * from t loop execute r.command; end loop;', ['?']],
  ['c := (select command from t); execute c using 1;', ['?']],
  ['delete from t returning command into c; execute c;', ['?']],
  ['execute (select command from t);', ['?']],
  ['execute new.command;', ['?']],
  ["perform run('set a.b = 1');", ['a.b']],
  ["perform set_config('search_path', p, true);", ['search_path']],
  ["perform set_config('search_path', 'public', true);", []],
  ["raise 'set a.b = 1 first';", []],
  ["select format('analyze %I', name) into c from t; execute c;", []],
  ['select replace(c, a, b) into c from t; execute c;', []],
  ['select indexdef into c from pg_indexes; execute c;', []],
  ["select name into n from t; execute 'analyze ' || n;", []],
  ['select query into c from t; return query execute c;', []],
])('the function body %s mentions %j', (body, names) => {
  expect(analyzeFunctionSource(`begin ${body} end`, 'plpgsql').mentionedSettings).toEqual(names);
});
