// Operations of test suites, migrations and jobs, most of which change definitions. A benchmark times them, and a test
// counts the router's own statements.

/** Returns the statements that create what the workloads need. `tables` must be at least 10. */
export const buildSchemaWorkloadSetup = (tables: number): readonly string[] => [
  ...Array.from({ length: tables }, (_, i) => `CREATE TABLE t${i} (id serial PRIMARY KEY, name text)`),
  'CREATE MATERIALIZED VIEW totals AS SELECT 1 AS id, count(*) FROM t8',
  'CREATE UNIQUE INDEX ON totals (id)',
  'ANALYZE',
];

const migration = (n: number, ...statements: string[]): string[] => [
  'SELECT max(id) FROM t5',
  'BEGIN',
  ...statements,
  `INSERT INTO t5 VALUES (${n}, 'x')`,
  'COMMIT',
];

/** Each function returns the statements of one operation. No two operations may have the same number. */
export const SCHEMA_WORKLOADS = {
  'a test that is rolled back': n => [
    'BEGIN',
    ...[1, 2, 3].flatMap(i => [
      `SAVEPOINT s${n}_${i}`,
      `INSERT INTO t1 VALUES (${i}, 'x')`,
      `RELEASE s${n}_${i}`,
      `SELECT * FROM t1 WHERE id = ${i}`,
    ]),
    'ROLLBACK',
  ],
  'a test that truncates': () => ['TRUNCATE t2, t3', "INSERT INTO t2 VALUES (1, 'x')", 'SELECT * FROM t2'],
  'a test that disables triggers': () => [
    'ALTER TABLE t4 DISABLE TRIGGER ALL',
    'DELETE FROM t4',
    "INSERT INTO t4 VALUES (1, 'x')",
    'ALTER TABLE t4 ENABLE TRIGGER ALL',
    'SELECT * FROM t4',
  ],
  'a schema for each test': n => [
    `CREATE SCHEMA s${n}`,
    `CREATE TABLE s${n}.t (id serial PRIMARY KEY, name text)`,
    `INSERT INTO s${n}.t (name) VALUES ('x')`,
    `SELECT * FROM s${n}.t`,
    `DROP SCHEMA s${n} CASCADE`,
  ],
  'a migration of a table': n =>
    migration(n, `CREATE TABLE m${n} (id int PRIMARY KEY, name text)`, `INSERT INTO m${n} VALUES (1, 'x')`),
  'a migration of a view and a function': n =>
    migration(
      n,
      `CREATE OR REPLACE VIEW v AS SELECT * FROM t6 WHERE id > ${n}`,
      `CREATE OR REPLACE FUNCTION f() RETURNS int LANGUAGE sql STABLE RETURN ${n}`,
    ),
  'a migration in a DO block': n => migration(n, `DO $$ BEGIN CREATE TYPE e${n} AS ENUM ('a'); END $$`),
  'a job with a temporary table': () => [
    'BEGIN',
    'CREATE TEMP TABLE staging (LIKE t7) ON COMMIT DROP',
    "INSERT INTO staging VALUES (1, 'x')",
    'INSERT INTO t7 SELECT * FROM staging ON CONFLICT (id) DO UPDATE SET name = excluded.name',
    'COMMIT',
    'SELECT * FROM t7',
  ],
  'a refresh of a materialized view': () => ['REFRESH MATERIALIZED VIEW CONCURRENTLY totals', 'SELECT * FROM totals'],
} satisfies Record<string, (n: number) => readonly string[]>;
