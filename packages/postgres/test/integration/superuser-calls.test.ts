// Compares the definitions that a logical import refuses with those whose restore runs a function as the superuser.

import { execFile } from 'node:child_process';
import { join } from 'node:path';
import { promisify } from 'node:util';
import { expect, onTestFinished, test } from 'vitest';
import { CREDENTIALS, createSandbox, sql, startPrimary } from '../../../../test/support/postgres-fixture.ts';
import { has } from '../../../../test/support/requirements.ts';
import { queryColumn } from '../../src/import/logical/catalog.ts';
import { SUPERUSER_CALLS_SQL } from '../../src/import/superuser-calls.ts';

/** Each case has a schema of its own, in which `f` reports who runs it, and `inlined` is a function in SQL. */
const functionsSql = (schema: string): string => `
  CREATE FUNCTION f(x int) RETURNS int IMMUTABLE LANGUAGE plpgsql
    AS $$ BEGIN RAISE WARNING 'ran ${schema} as %', current_user; RETURN x; END $$;
  CREATE FUNCTION inlined(x int) RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT x + ${schema}.f(0)'`;
const DOMAIN = 'CREATE DOMAIN d AS int CHECK (f(VALUE) > 0)';
const JOINED = 'CREATE TABLE t (i int PRIMARY KEY, j int REFERENCES t); INSERT INTO t VALUES (1, 1)';
const PLAIN = 'CREATE TABLE t (i int); INSERT INTO t VALUES (1)';
const partitioned = (columns: string, key: string): string =>
  `CREATE TABLE t (${columns}) PARTITION BY LIST (${key}); CREATE TABLE p PARTITION OF t FOR VALUES IN (1)`;

const UNSAFE = {
  generated: 'CREATE TABLE t (i int GENERATED ALWAYS AS (f(1)) STORED)',
  generated_inlined: 'CREATE TABLE t (i int, j int GENERATED ALWAYS AS (inlined(i)) STORED)',
  generated_operator: `CREATE OPERATOR ### (FUNCTION = f, RIGHTARG = int);
    CREATE TABLE t (i int GENERATED ALWAYS AS (### 1) STORED)`,
  generated_domain:
    'CREATE DOMAIN d AS int CHECK (VALUE >= f(1)); CREATE TABLE t (i int, j int GENERATED ALWAYS AS (i::d + 1) STORED)',
  default_argument: `CREATE FUNCTION g(x int, y int = f(1)) RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN x; END';
    CREATE TABLE t (i int, j int GENERATED ALWAYS AS (g(i)) STORED)`,
  partition_key: partitioned('i int', '(i + f(0))'),
  partition_check: partitioned('i int CHECK (i >= f(1))', 'i'),
  partition_index: `${partitioned('i int', 'i')}; CREATE INDEX ON t ((i + f(0)))`,
  partition_bound: `${DOMAIN}; ${partitioned('i d', 'i')}`,
  array_literal: `${DOMAIN}; CREATE VIEW v AS SELECT '{1}'::d[]`,
  row_literal: `${DOMAIN}; CREATE TYPE pair AS (i d); CREATE TABLE t (i pair DEFAULT '(1)')`,
  initial_value: `${DOMAIN}; CREATE FUNCTION step(d, int) RETURNS d RETURN $1;
    CREATE AGGREGATE a (int) (SFUNC = step, STYPE = d, INITCOND = '1')`,
  joined_index: `${JOINED}; CREATE INDEX ON t (inlined(i))`,
  joined_statistics: `${JOINED}; CREATE STATISTICS s ON (i + f(0)), j FROM t`,
  joined_cast: `CREATE TYPE e AS ENUM ('a'); CREATE FUNCTION g(e) RETURNS int RETURN f(1);
    CREATE CAST (e AS int) WITH FUNCTION g AS IMPLICIT; ${JOINED}; CREATE TABLE u (x e REFERENCES t); INSERT INTO u VALUES ('a')`,
  late_check: `${PLAIN}; CREATE FUNCTION g(t) RETURNS int RETURN f(1); ALTER TABLE t ADD CHECK (g(t) > 0)`,
  superusers_index: `RESET ROLE; ${PLAIN}; CREATE INDEX ON t (f(i))`,
  superusers_view: 'CREATE VIEW v AS SELECT f(1); RESET ROLE; CREATE MATERIALIZED VIEW m AS TABLE v',
};
const SAFE = {
  built_in: `CREATE TABLE t (i text DEFAULT gen_random_uuid() CHECK (clock_timestamp() > '2000-01-01'),
    j text GENERATED ALWAYS AS (lower(i) || abs(-1)::text) STORED)`,
  extension: "CREATE EXTENSION ltree; CREATE TABLE t (i int GENERATED ALWAYS AS (nlevel('a.b')) STORED)",
  superusers_function: `RESET ROLE; CREATE FUNCTION g() RETURNS int IMMUTABLE RETURN 1; SET ROLE app;
    CREATE TABLE t (i int GENERATED ALWAYS AS (g()) STORED)`,
  defaults_and_checks: `CREATE TABLE t (i int DEFAULT f(1) CHECK (inlined(i) >= f(1))); INSERT INTO t VALUES (1)`,
  generated_from_column: 'CREATE TABLE t (i int, j int GENERATED ALWAYS AS (f(i)) STORED)',
  partition_by_column: `${partitioned('i int CHECK (f(i) > 0)', 'f(i)')}; CREATE INDEX ON t (f(i))`,
  plain_index: `${PLAIN}; CREATE INDEX ON t (inlined(i)) WHERE i >= f(1); CREATE STATISTICS s ON (i + f(0)), i FROM t`,
  joined_by_column: `${JOINED}; CREATE INDEX ON t (f(i)); ALTER TABLE t ADD CHECK (i >= f(1))`,
  domain_column: `${DOMAIN}; CREATE TABLE t (i d DEFAULT 1 PRIMARY KEY, j d REFERENCES t, k d[]); CREATE VIEW v AS TABLE t`,
  views: 'CREATE VIEW v AS SELECT f(1); CREATE MATERIALIZED VIEW m AS TABLE v',
  trigger_and_policy: `${PLAIN}; CREATE FUNCTION g() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END';
    CREATE TRIGGER g BEFORE INSERT ON t FOR EACH ROW WHEN (NEW.i > f(1)) EXECUTE FUNCTION g(); CREATE POLICY p ON t USING (i = f(1))`,
};

test.runIf(has('postgresql-15'))("G16: finds the definitions that run an owner's function in a restore", async () => {
  const sandbox = await createSandbox('system');
  onTestFinished(() => sandbox.close());
  const member = await sandbox.member('old');
  await startPrimary(member);
  await sql(member, "CREATE ROLE app LOGIN PASSWORD 'pw'");
  for (const name of ['shop', 'copy']) await sql(member, `CREATE DATABASE ${name} OWNER app`);
  const cases = Object.entries({ ...UNSAFE, ...SAFE }).map(
    ([name, text]) => `SET ROLE app; CREATE SCHEMA ${name}; SET search_path = ${name}; ${functionsSql(name)}; ${text}`,
  );
  await sql(member, cases.join(';'), 'shop');
  const { port } = member.spec.settings;
  const listSchemas = (text: string, pattern: RegExp): readonly string[] =>
    [...new Set(text.matchAll(pattern).map(match => match[1]!))].sort();

  const run = (program: string, ...args: string[]) =>
    promisify(execFile)(join(sandbox.provider.binDirectory, program), args, {
      env: { PGHOST: '127.0.0.1', PGPORT: String(port), PGUSER: 'postgres', PGPASSWORD: CREDENTIALS.superuser },
    });
  const dump = `${member.spec.paths.memberDirectory}/dump`;
  await run('pg_dump', '-Fc', '-f', dump, 'shop');
  // Only with -v does pg_restore show the server's warnings.
  const restore = async (section: string) =>
    (await run('pg_restore', '-v', '-d', 'copy', '--section', section, dump)).stderr;
  const beforeRows = await restore('pre-data');
  // An import loads the rows as their owner.
  await restore('data');
  const warnings = beforeRows + (await restore('post-data'));
  expect(listSchemas(warnings, /ran (\w+) as postgres/g)).toEqual(Object.keys(UNSAFE).sort());

  const app = { host: '127.0.0.1', port, user: 'app', password: 'pw', database: 'shop' };
  const found = await queryColumn(app, SUPERUSER_CALLS_SQL);
  expect(listSchemas(found.join('\n'), /^(\w+)\./gm)).toEqual(Object.keys(UNSAFE).sort());
});
