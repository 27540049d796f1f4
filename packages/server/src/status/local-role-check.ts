// Asks a member's own server for its role, for the health checks while etcd cannot be asked.

import type { Settings } from '@understudy/core/cluster';
import { sleep } from '@understudy/os';
import {
  type Connection,
  ConnectionCache,
  type Credentials,
  type Endpoint,
  superuserLoginWithFallbacks,
} from '@understudy/postgres/client';

const INTERVAL_MS = 250;
/**
 * A commit that no standby acknowledges keeps its backend even after the client has left. The check therefore waits for
 * that commit instead of starting more.
 */
const TIMEOUT_MS = 24 * 3_600_000;

const STATE_SQL = `SET synchronous_commit = on; SELECT pg_catalog.pg_is_in_recovery() AS in_recovery,
  (SELECT status FROM pg_catalog.pg_stat_wal_receiver) AS receiver`;
/** See proxy/topology/leadership-proof.ts for why an acknowledged commit proves that the server is the primary. */
const COMMIT_SQL = `SELECT pg_catalog.pg_logical_emit_message(true, 'understudy', ''),
  pg_catalog.current_setting('synchronous_standby_names') AS names`;

/** A `primary` gets its commits acknowledged, and a `replica` streams. */
export type LocalRole = 'primary' | 'replica';

/** The server to ask. `mayCommitAlone` is true if it cannot have been replaced even without a synchronous standby. */
interface CheckTarget {
  readonly endpoint: Endpoint;
  readonly mayCommitAlone: boolean;
}

export class LocalRoleCheck {
  readonly #provenAtMs = new Map<LocalRole, number>();

  /** Returns the time since the start of the last check that found this role. Infinite if there was none. */
  msSinceProven(role: LocalRole): number {
    return performance.now() - (this.#provenAtMs.get(role) ?? Number.NEGATIVE_INFINITY);
  }

  /** Checks repeatedly until `signal` is aborted, except while `getTarget` returns null. */
  async run(getTarget: () => CheckTarget | null, signal: AbortSignal): Promise<void> {
    const connections = new ConnectionCache();
    while (!signal.aborted) {
      const [target, startedAtMs] = [getTarget(), performance.now()];
      const role =
        target &&
        (await connections
          .use(target.endpoint, 'cached', TIMEOUT_MS, connection => findRole(connection, target))
          .catch(() => null));
      if (role !== null) this.#provenAtMs.set(role, startedAtMs);
      if (target === null) connections.closeIdle();
      await sleep(INTERVAL_MS, signal);
    }
    connections.closeIdle();
  }
}

async function findRole(connection: Connection, { mayCommitAlone }: CheckTarget): Promise<LocalRole | null> {
  const state = (await connection.query(STATE_SQL))[1]?.[0];
  if (state?.['in_recovery'] !== 'f') return state?.['receiver'] === 'streaming' ? 'replica' : null;
  const names = (await connection.query(COMMIT_SQL))[0]?.[0]?.['names'];
  return names || mayCommitAlone ? 'primary' : null;
}

/** Returns the agents' login to the server of this machine, which needs no certificate. */
export function localEndpoint({ host, memberPort }: Settings, credentials: Credentials): Endpoint {
  return { host, port: memberPort, protocol: 'sql', ...superuserLoginWithFallbacks(credentials) };
}
