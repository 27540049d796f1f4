import { expect, test } from 'vitest';
import { listMentionedSettings, toPattern } from '../../src/catalog/dynamic-sql.ts';
import { analyzeFunctionSource } from '../../src/catalog/function-source.ts';
import { UNSEEN } from '../../src/catalog/text-flow.ts';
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
  ["'set seed = 0.5'", ['?']],
  ["'/* x */ set a.b = 1'", ['a.b']],
  ['set_config($1, $2, true)', []],
])('the literals in %s mention %j', (sql, names) => {
  const tokens = tokenizeSql(sql);
  const literals = tokens.flatMap(({ kind }, at) => (kind === 'string' ? toPattern(tokens, at) : []));
  expect(literals.flatMap(listMentionedSettings)).toEqual(names);
});

const analyze = (body: string) =>
  analyzeFunctionSource(
    `declare c text; q text; r record; n int; cur refcursor; a text[]; begin ${body} end`,
    'plpgsql',
    [],
    null,
    'p text, t regclass',
    ['id'],
  );

test.each([
  'select command into strict c from t; execute c;',
  'for r in select * from t loop execute r.command; end loop;',
  'c := (select command from t); execute c using 1;',
  'delete from t returning command into c; execute c;',
  'execute (select command from t);',
  'execute new.command;',
  'execute tg_argv[0];',
  'select query into c from t; return query execute c;',
  'select query into c from t; open cur for execute c;',
  'select query into c from t; for r in execute c loop end loop;',
  "select name into c from t; execute 'analyze ' || c;",
  'select replace(command, x, y) into c from t; execute c;',
  "execute format('select %2$s, %1$L', 1, new.x) into n;",
  'for n in 1..2 loop execute q; q := c; c := new.x; end loop;',
  "execute 'select 1' into c; execute c;",
  'fetch cur into n, c; execute c;',
  'get stacked diagnostics c = message_text; execute c;',
  'call fill(c); execute c;',
  'a[1] := new.x; foreach c in array a loop execute c; end loop;',
  'case n when 1 then c := new.x; else null; end case; execute c;',
  "if n = 1 then c = new.x; end if; execute case when n = 1 then 'select 1' else c end;",
  "select 'x' into c union select command from t; execute c;",
  'for r in select command as id from t loop execute r.id; end loop;',
  'for r in select id, begin, command from t loop execute r.command; end loop;',
  'for r in select begin, command from t loop execute r.command; end loop;',
  "execute 'select ' || (new.doc - 'key');",
  "execute 'select ' || (new.doc ->> n - 1);",
  "execute 'select ' || lpad(new.x, 2, '0');",
  'execute build();',
  "execute current_setting('app.query');",
  "execute chr(83) || 'et a.b = 1';",
  "execute 'se' || 't a.b = 1';",
  "execute E'\\x73et a.b = 1';",
  `execute ${'('.repeat(100)}'select 1'${')'.repeat(100)};`,
])('%s executes an unseen text', body => expect(analyze(body).executedOrigins).toContain(UNSEEN));

test.each([
  "select format('analyze %I', name) into c from t; execute c;",
  'select indexdef into c from pg_indexes; execute c;',
  "execute format('insert into %s_log select ($1).*', tg_table_name) using new;",
  "execute concat('insert into ', quote_ident(new.x), ' values (', quote_nullable(new.y), ')');",
  "execute 'insert into part_' || to_char(new.day, 'YYYY') || '_' || new.id || new.x::int;",
  "q := 'select 1 from ' || t; q := q || ' limit ' || n; q := replace(q, '1', '2'); return query execute q;",
  "q := ' SET ' || quote_ident(p) || ' = 1'; execute 'UPDATE t' || q;",
  "q := 'UPDATE t SET a = 1'; execute q;",
  "for k in 1..3 loop execute 'select ' || k; end loop;",
  "for r in select format('analyze %I', x) as cmd, y from t loop execute r.cmd; end loop;",
  "select string_agg(quote_ident(x), ', ' order by y) into c from t; execute 'select ' || c;",
  "insert into t values ('Reset seed'); execute 'select $1' using new.x;",
  'for r in select id, begin from t loop end loop;',
  'select into r id, loop from t;',
  'select 1, into n;',
  "execute 'insert into part_' || (new.id % 16) || ' select ($1).*' using new;",
  "execute format('insert into part_%s select ($1).*', new.id / 1000000) using new;",
  "execute 'select 1 offset ' || (n - 1) || ' limit ' || -n;",
  "execute 'insert into part_' || lpad(n::text, 2, '0') || ' default values';",
  "raise 'set a.b = 1 first';",
  "perform set_config('search_path', 'public', true);",
])('%s sets nothing', body => {
  const { executedOrigins, mentionedSettings, sideEffects } = analyze(body);
  expect([...executedOrigins, ...mentionedSettings]).toEqual([]);
  expect(sideEffects).not.toBe('unknown');
});

test.each([
  ["perform run('set a.b = 1');", ['a.b']],
  ["q := 'set a.b = 1'; perform run(q);", ['a.b']],
  ["q := 'set a.b = 1'; execute 'select 1; ' || q;", ['a.b']],
  ["execute 'do $$ begin execute (select command from t); end $$';", ['?']],
])('the function body %s mentions %j', (body, names) => expect(analyze(body).mentionedSettings).toEqual(names));

test('an executed text that begins with SET may change anything', () => {
  expect(analyze("q := ''; q := q || 'set ' || quote_ident(p) || ' = 1'; execute q;").sideEffects).toBe('unknown');
});

test('a parameter is traced to an EXECUTE and to a call', () => {
  const { executedOrigins, passedTexts } = analyze("q := 'select ' || $1; execute q; perform run(1, q, x => new.y);");
  expect([...executedOrigins]).toEqual([0]);
  expect(passedTexts).toEqual([
    { callee: 'run', position: 1, origins: new Set([0]) },
    { callee: 'run', position: null, origins: new Set([UNSEEN]) },
  ]);
});
