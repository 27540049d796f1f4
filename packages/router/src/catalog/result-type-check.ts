// Finds out whether the collations or domains of a query's result columns can depend on the search path. A
// RowDescription does not show such a difference, yet the server refuses to execute a prepared statement whose result
// type has changed in this way. Prepared statements then cannot be shared.

import { performance } from 'node:perf_hooks';
import { PREFER_SCANS_SQL } from '@understudy/core/sql';
import type { BackendConnection } from '../backend/connection.ts';

/** A check that took less than this is repeated with every change. */
const QUICK_CHECK_MS = 200;
/** The pause between slower checks is at least this many times the duration of the last one. */
const BACKOFF_FACTOR = 50;

/**
 * Finds collations with the same name in several schemas, and same-named relations whose columns differ in collation.
 * Most columns have no collation or the default one (OID 100), and need not be compared.
 */
const AMBIGUOUS_COLLATIONS_SQL = `WITH columns AS NOT MATERIALIZED (
    SELECT relname, attname, atttypid, attcollation FROM pg_attribute JOIN pg_class c ON c.oid = attrelid
    WHERE attrelid >= 16384 AND attcollation <> 0 AND relkind IN ('r', 'p', 'v', 'm', 'f') AND relpersistence <> 't')
  SELECT 1 FROM pg_collation WHERE oid >= 16384 AND NOT pg_is_other_temp_schema(collnamespace) GROUP BY collname HAVING count(DISTINCT collnamespace) > 1
  UNION ALL SELECT 1 FROM (SELECT DISTINCT * FROM columns WHERE attcollation <> 100) own JOIN columns other USING (relname, attname, atttypid)
  WHERE own.attcollation <> other.attcollation LIMIT 1`;

/**
 * Finds domains that a RowDescription cannot tell apart, because it reports a domain as its base type. The query finds
 * two things:
 *
 * 1. Columns of same-named relations that differ in their domain.
 * 2. Domain names that exist in several schemas, since a cast or function may return such a domain.
 *
 * Different base types need no check, because the RowDescription shows them.
 */
const AMBIGUOUS_DOMAINS_SQL = `WITH domains AS MATERIALIZED (SELECT oid, typname, typbasetype FROM pg_type WHERE oid >= 16384 AND typtype = 'd' AND NOT pg_is_other_temp_schema(typnamespace)),
  columns AS NOT MATERIALIZED (
    SELECT relname, attname, atttypid FROM pg_attribute JOIN pg_class c ON c.oid = attrelid
    WHERE attrelid >= 16384 AND relkind IN ('r', 'p', 'v', 'm', 'f') AND relpersistence <> 't')
  SELECT 1 FROM domains GROUP BY typname HAVING count(*) > 1
  UNION ALL SELECT 1 FROM (SELECT DISTINCT columns.*, typbasetype FROM columns JOIN domains ON domains.oid = atttypid) own JOIN columns other USING (relname, attname)
  WHERE own.atttypid <> other.atttypid
    AND (other.atttypid = own.typbasetype OR other.atttypid IN (SELECT oid FROM domains) OR own.typbasetype IN (SELECT oid FROM pg_type WHERE typtype = 'd'))
  LIMIT 1`;

/** The check compares all columns of a database, so it is rationed where that is slow. */
export class ResultTypeCheck {
  /** The result of the last check. */
  dependsOnSearchPath = false;
  /** True if the schema may have changed since the last check. */
  isOutdated = true;
  #lastDurationMs = 0;
  #lastEndedAtMs = 0;

  /** Repeats an outdated check if that is quick enough for statements to wait for. */
  async runIfQuick(connection: BackendConnection): Promise<void> {
    if (this.isOutdated && this.#lastDurationMs < QUICK_CHECK_MS) await this.#run(connection);
  }

  /** Repeats an outdated check if the last one was long enough ago. */
  async runIfDue(connection: BackendConnection): Promise<void> {
    const dueAtMs = this.#lastEndedAtMs + BACKOFF_FACTOR * this.#lastDurationMs;
    if (this.isOutdated && performance.now() >= dueAtMs) await this.#run(connection);
  }

  async #run(connection: BackendConnection): Promise<void> {
    const beganAtMs = performance.now();
    const rows = await connection.query(`${PREFER_SCANS_SQL}; ${AMBIGUOUS_COLLATIONS_SQL}; ${AMBIGUOUS_DOMAINS_SQL}`);
    this.dependsOnSearchPath = rows.length > 0;
    this.isOutdated = false;
    this.#lastEndedAtMs = performance.now();
    this.#lastDurationMs = this.#lastEndedAtMs - beganAtMs;
  }
}
