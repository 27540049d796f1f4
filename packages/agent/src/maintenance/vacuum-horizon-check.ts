// Periodic check for sessions, prepared transactions and slots that keep VACUUM from removing dead rows.

import {
  describeHeldHorizon,
  type HorizonHolder,
  MANAGED_SLOT_PREFIX,
  type TrackedHorizonHolder,
  trackHorizonHolders,
} from '@understudy/core/failover';
import { queryPrepared } from '@understudy/postgres/client';
import type { PostgresServer } from '@understudy/postgres/instance';
import { PeriodicTask } from './periodic-task.ts';

const INTERVAL_MS = 5000;
const QUERY_TIMEOUT_MS = 5000;

/**
 * Lists the oldest holders (ComputeXidHorizons in procarray.c). A running VACUUM holds nothing back. On a replica, only
 * what reaches the primary as feedback counts, and the copies of the primary's own slots are left to the primary.
 */
const HOLDERS_SQL = `SELECT description, is_active, xid, pg_catalog.age(xid) AS age FROM (
    SELECT pg_catalog.format('the session with PID %s (role %s, database %s, application %L)', pid, usename, coalesce(datname, 'none'), application_name),
      true, CASE WHEN pg_catalog.age(backend_xid) > pg_catalog.age(backend_xmin) THEN backend_xid ELSE coalesce(backend_xmin, backend_xid) END
    FROM pg_catalog.pg_stat_activity
    WHERE pid NOT IN (SELECT pid FROM pg_catalog.pg_stat_progress_vacuum) AND backend_type <> 'autovacuum worker'
  UNION ALL
    SELECT pg_catalog.format('the prepared transaction %L in database %s', gid, database), false, transaction
    FROM pg_catalog.pg_prepared_xacts WHERE NOT pg_catalog.pg_is_in_recovery()
  UNION ALL
    SELECT CASE WHEN pg_catalog.starts_with(slot_name, '${MANAGED_SLOT_PREFIX}')
        THEN pg_catalog.format('a query or slot on the replica %s', pg_catalog.substr(slot_name, ${MANAGED_SLOT_PREFIX.length + 1}))
        ELSE pg_catalog.format('the %s slot %s', slot_type, slot_name) END || scope, active, xid
    FROM pg_catalog.pg_replication_slots s, LATERAL (VALUES (s.xmin, ''), (s.catalog_xmin, ', in the system catalogs')) AS horizons(xid, scope)
    WHERE wal_status IS DISTINCT FROM 'lost'
      AND NOT (pg_catalog.pg_is_in_recovery() AND (pg_catalog.to_jsonb(s) @> '{"synced": true}' OR NOT active AND slot_type = 'physical'))
  ) AS holders(description, is_active, xid)
  WHERE xid IS NOT NULL AND (NOT pg_catalog.pg_is_in_recovery() OR pg_catalog.current_setting('hot_standby_feedback') = 'on')
  ORDER BY age DESC LIMIT 100`;

/** Watches what holds back the vacuum horizon on the local server. */
export class VacuumHorizonCheck {
  readonly #server: PostgresServer;
  readonly #now: () => number;
  readonly #task: PeriodicTask;
  #holders: readonly TrackedHorizonHolder[] = [];

  /** `now` measures how long a horizon is held, and `maintenanceClock` schedules the checks. */
  constructor(server: PostgresServer, now: () => number, maintenanceClock: () => number) {
    this.#server = server;
    this.#now = now;
    this.#task = new PeriodicTask(INTERVAL_MS, maintenanceClock);
  }

  /**
   * Returns a sentence that names the holder, or null if nothing holds VACUUM back for long. Returns undefined if the
   * check was not due. Throws connection errors.
   */
  async runIfDue(): Promise<string | null | undefined> {
    return await this.#task.runIfDue(async () => {
      const [rows = []] = await this.#server.withMaintenanceConnection(QUERY_TIMEOUT_MS, connection =>
        queryPrepared(connection, HOLDERS_SQL),
      );
      const holders = rows.map(
        (row): HorizonHolder => ({
          description: row['description'] ?? '',
          isActive: row['is_active'] === 't',
          xid: Number(row['xid']),
          age: Number(row['age']),
        }),
      );
      this.#holders = trackHorizonHolders(this.#holders, holders, this.#now());
      return describeHeldHorizon(this.#holders, this.#now());
    });
  }
}
