// Finds out whether the collations or domains of a query's result columns can depend on the search path. A
// RowDescription does not show such a difference, yet the server refuses to execute a prepared statement whose result
// type has changed in this way. Prepared statements then cannot be shared.

import { performance } from 'node:perf_hooks';
import { type CatalogIndex, FIRST_NORMAL_OID, PREFER_SCANS_SQL } from '@understudy/sql';
import type { BackendConnection } from '../backend/connection.ts';

/** A check that took less than this is repeated with every change. */
const QUICK_CHECK_MS = 200;
/** The pause between slower checks is at least this many times the duration of the last one. */
const BACKOFF_FACTOR = 50;
/** For more objects than this, a query scans the catalog, because each listed OID adds to the time for planning. */
const MAX_LISTED_OIDS = 200;

/** Returns the right side of a condition that the OIDs of the user-defined objects meet, or null if there are none. */
function toOidCondition(objects: Iterable<{ readonly id: string }>): string | null {
  const oids: number[] = [];
  for (const { id } of objects) {
    const oid = Number(id.slice(1));
    if (oid >= FIRST_NORMAL_OID) oids.push(oid);
    if (oids.length > MAX_LISTED_OIDS) return `>= ${FIRST_NORMAL_OID}`;
  }
  return oids.length === 0 ? null : `= ANY('{${oids.join()}}')`;
}

const selectColumns = (relations: string): string =>
  `SELECT relname, attname, atttypid, attcollation FROM pg_attribute JOIN pg_class c ON c.oid = attrelid
    WHERE attrelid ${relations} AND c.oid ${relations} AND relkind IN ('r', 'p', 'v', 'm', 'f') AND relpersistence <> 't'`;

const selectDomains = (types: string): string =>
  `SELECT oid, typname, typbasetype FROM pg_type WHERE oid ${types} AND typtype = 'd' AND NOT pg_is_other_temp_schema(typnamespace)`;

const SHARED_COLLATION_NAMES_SQL = `SELECT 1 FROM pg_collation WHERE oid >= 16384 AND NOT pg_is_other_temp_schema(collnamespace)
  GROUP BY collname HAVING count(DISTINCT collnamespace) > 1 LIMIT 1`;

/** Finds domain names that exist in several schemas, since a cast or function may return such a domain. */
const findSharedDomainNames = (types: string): string =>
  `SELECT 1 FROM (${selectDomains(types)}) domains GROUP BY typname HAVING count(*) > 1 LIMIT 1`;

/**
 * Finds same-named relations whose columns differ in collation. Most columns have no collation or the default one (OID
 * 100), and need not be compared.
 */
const compareCollations = (relations: string): string =>
  `WITH columns AS NOT MATERIALIZED (${selectColumns(relations)} AND attcollation <> 0)
  SELECT 1 FROM (SELECT DISTINCT * FROM columns WHERE attcollation <> 100) own JOIN columns other USING (relname, attname, atttypid)
  WHERE own.attcollation <> other.attcollation LIMIT 1`;

/**
 * Finds columns of same-named relations that differ in their domain, which a RowDescription reports as its base type.
 * Different base types need no check, because the RowDescription shows them.
 */
const compareDomains = (relations: string, types: string): string =>
  `WITH domains AS MATERIALIZED (${selectDomains(types)}), columns AS NOT MATERIALIZED (${selectColumns(relations)})
  SELECT 1 FROM (SELECT DISTINCT columns.*, typbasetype FROM columns JOIN domains ON domains.oid = atttypid) own JOIN columns other USING (relname, attname)
  WHERE own.atttypid <> other.atttypid
    AND (other.atttypid = own.typbasetype OR other.atttypid IN (SELECT oid FROM domains) OR own.typbasetype IN (SELECT oid FROM pg_type WHERE typtype = 'd'))
  LIMIT 1`;

/**
 * Builds statements that return a row if result types can depend on the search path. They examine only the objects that
 * share a name according to `index`, so they must run again when that changes.
 */
export function buildResultTypeSql(index: CatalogIndex): string {
  const sharedRelations = toOidCondition(index.relations.withSharedNames());
  const sharedTypes = toOidCondition(index.types.withSharedNames());
  const types = toOidCondition(index.types.values());
  const statements = [PREFER_SCANS_SQL, SHARED_COLLATION_NAMES_SQL];
  if (sharedTypes !== null) statements.push(findSharedDomainNames(sharedTypes));
  if (sharedRelations !== null) statements.push(compareCollations(sharedRelations));
  if (sharedRelations !== null && types !== null) statements.push(compareDomains(sharedRelations, types));
  return statements.join('; ');
}

/** With a schema for each tenant, the check compares all columns of a database. It is rationed where that is slow. */
export class ResultTypeCheck {
  /** The result of the last check. */
  dependsOnSearchPath = false;
  /** True if the schema may have changed since the last check. */
  isOutdated = true;
  #lastDurationMs = 0;
  #lastEndedAtMs = 0;

  /** Repeats an outdated check if that is quick enough for statements to wait for. */
  async runIfQuick(connection: BackendConnection, index: CatalogIndex): Promise<void> {
    if (this.isOutdated && this.#lastDurationMs < QUICK_CHECK_MS) await this.#run(connection, index);
  }

  /** Repeats an outdated check if the last one was long enough ago. */
  async runIfDue(connection: BackendConnection, index: CatalogIndex): Promise<void> {
    const dueAtMs = this.#lastEndedAtMs + BACKOFF_FACTOR * this.#lastDurationMs;
    if (this.isOutdated && performance.now() >= dueAtMs) await this.#run(connection, index);
  }

  async #run(connection: BackendConnection, index: CatalogIndex): Promise<void> {
    const beganAtMs = performance.now();
    const rows = await connection.query(buildResultTypeSql(index));
    this.dependsOnSearchPath = rows.length > 0;
    this.isOutdated = false;
    this.#lastEndedAtMs = performance.now();
    this.#lastDurationMs = this.#lastEndedAtMs - beganAtMs;
  }
}
