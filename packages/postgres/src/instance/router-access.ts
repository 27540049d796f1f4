// Lets the router's role connect to databases that are closed to PUBLIC, so that routers read each catalog with their
// own login. No predefined role has that privilege, so each database needs a GRANT.

import { performance } from 'node:perf_hooks';
import { ROUTER_ROLE } from '@understudy/core/cluster';
import pg from 'pg';
import type { Connection } from '../client/connection.ts';
import { queryPrepared } from '../client/prepared.ts';

const MAX_DATABASES_PER_RUN = 500;
/** A run begins no further GRANT after this long, so that the repairs of roles keep their interval. */
const MAX_RUN_MS = 1_000;

/**
 * `version` changes with each statement that changes the database's row, also before that commits. A datconnlimit of -2
 * marks a database whose DROP DATABASE has begun.
 */
const CLOSED_DATABASES_SQL = `SELECT pg_catalog.quote_ident(datname) AS name, pg_catalog.concat_ws(' ', oid, xmin, xmax) AS version
  FROM pg_catalog.pg_database WHERE datallowconn AND datconnlimit <> -2 AND datacl IS NOT NULL
    AND NOT pg_catalog.has_database_privilege('${ROUTER_ROLE}', oid, 'CONNECT')
  ORDER BY oid LIMIT ${MAX_DATABASES_PER_RUN}`;

/**
 * Grants CONNECT to the router's role. Of two transactions that change a database's row at once, PostgreSQL fails the
 * later with "tuple concurrently updated". A script that closes a database usually goes on to grant privileges on it,
 * so a database is left alone until two successive runs have seen the same version of its row.
 */
export class RouterAccessReconciler {
  #previousVersions: ReadonlySet<string> = new Set();

  /** Call this periodically on a primary, as a superuser with a short lock_timeout. Throws connection errors. */
  async reconcile(connection: Connection): Promise<void> {
    const [databases = []] = await queryPrepared<'name' | 'version'>(connection, CLOSED_DATABASES_SQL);
    const unchanged = databases.filter(({ version }) => this.#previousVersions.has(version));
    this.#previousVersions = new Set(databases.map(({ version }) => version));
    const deadlineMs = performance.now() + MAX_RUN_MS;
    for (const { name } of unchanged) {
      if (performance.now() > deadlineMs) return;
      try {
        // The row stays locked until the commit, which therefore does not wait for the disk. If a crash loses the
        // GRANT, a later run repeats it.
        await connection.query(
          `SET LOCAL synchronous_commit = off; GRANT CONNECT ON DATABASE ${name} TO ${ROUTER_ROLE}`,
        );
      } catch (error) {
        // Another session is changing or has dropped the database. Routers borrow a client's login until a later run.
        if (!(error instanceof pg.DatabaseError)) throw error;
      }
    }
  }
}
