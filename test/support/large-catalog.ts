// Generates the catalog of a database with one schema per tenant, for tests and benchmarks of large catalogs.

/** The number of tables in each schema. Of these, 10 have a policy and 10 have a trigger. */
export const TABLES_PER_TENANT = 80;

/**
 * Returns the SQL that creates the schema `tenant_<number>` with 80 tables, 20 views and 20 functions. All tenants use
 * the same names, and none of the code has side effects. Run each tenant in its own transaction, because a transaction
 * holds a lock on every relation that it creates.
 */
export function buildTenantSql(tenant: number): string {
  const schema = `tenant_${tenant}`;
  const repeat = (count: number, build: (i: number) => string): string[] =>
    Array.from({ length: count }, (_, i) => build(i));
  return [
    `CREATE SCHEMA ${schema}; GRANT USAGE ON SCHEMA ${schema} TO PUBLIC`,
    ...repeat(TABLES_PER_TENANT, i => `CREATE TABLE ${schema}.ledger_${i} (id int, amount int)`),
    ...repeat(
      19,
      i => `CREATE FUNCTION ${schema}.ledger_total_${i}() RETURNS bigint STABLE LANGUAGE plpgsql
        AS 'BEGIN RETURN (SELECT sum(amount) FROM ledger_${i + 20}); END'`,
    ),
    `CREATE FUNCTION ${schema}.ledger_check() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END'`,
    ...repeat(20, i => `CREATE VIEW ${schema}.ledger_view_${i} AS SELECT id FROM ${schema}.ledger_${i}`),
    ...repeat(
      10,
      i => `ALTER TABLE ${schema}.ledger_${i} ENABLE ROW LEVEL SECURITY;
        CREATE POLICY limited ON ${schema}.ledger_${i} USING (amount <= ${schema}.ledger_total_${i}());
        CREATE TRIGGER checked BEFORE INSERT ON ${schema}.ledger_${i + 10}
          FOR EACH ROW EXECUTE FUNCTION ${schema}.ledger_check()`,
    ),
  ].join(';\n');
}
