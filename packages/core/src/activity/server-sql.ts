// The queries that list and signal a server's processes. They need a connection whose search path is pg_catalog.

import { OWN_ROLES } from '../cluster/index.ts';
import type { ActivityAction, ServerBackend } from './types.ts';

/**
 * Finds out what a replica's startup process waits for, and which processes are in its way.
 *
 * A transaction without a snapshot comes last, but counts: replay waits for the end of each transaction that had an old
 * snapshot when the conflict began (ResolveRecoveryConflictWithSnapshot in standby.c). PostgreSQL 19 has renamed the
 * wait event BufferPin to BufferCleanup. pg_blocking_pids() returns nothing for the startup process.
 */
export const STARTUP_PROCESS_SQL: string = `SELECT pid, wait_event IN ('RecoveryRetrieveRetryInterval', 'RecoveryWalStream') AS waits_for_wal,
    wait_event_type = 'Lock' AS is_lock,
    CASE WHEN wait_event_type = 'Lock' OR wait_event IN ('RecoveryConflictSnapshot', 'RecoveryConflictTablespace', 'BufferPin', 'BufferCleanup') THEN (
      SELECT pg_catalog.string_agg(a.pid::pg_catalog.text, ',' ORDER BY a.backend_xmin IS NULL, a.xact_start)
      FROM pg_catalog.pg_stat_get_activity(NULL) a
      WHERE CASE WHEN s.wait_event_type = 'Lock' THEN a.backend_type <> 'parallel worker' AND a.pid IN (
          SELECT held.pid FROM pg_catalog.pg_lock_status() wanted JOIN pg_catalog.pg_lock_status() held USING (locktype, database, relation)
          WHERE wanted.pid = s.pid AND NOT wanted.granted AND held.granted AND held.pid <> s.pid)
        ELSE a.backend_type = 'client backend' AND a.state <> 'idle' AND a.pid <> pg_catalog.pg_backend_pid() END
    ) END AS blockers
  FROM pg_catalog.pg_stat_get_activity(NULL) s WHERE backend_type = 'startup'`;

const toTag = (time: string): string => `to_hex((extract(epoch FROM ${time}) * 1000000)::int8)`;
const toAgeMs = (time: string): string => `greatest(0, round(extract(epoch FROM now() - ${time}) * 1000))`;
const STATE_START_SQL = 'coalesce(state_change, backend_start)';
/** A statement has the encoding of its own database, so a function that reads it as characters can fail. */
const STATEMENT_SQL = "encode(substr(replace(query, chr(92), repeat(chr(92), 2))::bytea, 1, 2000), 'base64')";
const TRANSACTION_TAG_SQL = `right(${toTag(`coalesce(xact_start, ${STATE_START_SQL})`)}, 6)`;

/**
 * Returns one value: a JSON array of `ServerBackend`, whose statements are in Base64, with constants. Without
 * pg_read_all_stats, the rows of other roles have only their names, and the state `unknown`.
 */
export const BACKENDS_SQL: string = `WITH startup AS MATERIALIZED (${STARTUP_PROCESS_SQL}),
  locks AS MATERIALIZED (SELECT pid, min(database || '/' || relation) FILTER (WHERE NOT granted) AS awaited,
      array_agg(database || '/' || relation) FILTER (WHERE granted AND NOT pg_is_in_recovery()) AS held
    FROM pg_locks WHERE locktype = 'relation' AND (NOT granted OR mode = 'AccessExclusiveLock') GROUP BY pid)
  SELECT coalesce(json_agg(backend), '[]')::text AS value FROM (SELECT pid,
    CASE WHEN backend_type = 'startup' THEN 'startup'
      WHEN backend_type = 'autovacuum worker' THEN 'background'
      WHEN backend_type NOT IN ('client backend', 'walsender') OR usesysid IS NULL
        OR backend_type IS NULL AND datid IS NULL OR usename = ANY ('{${OWN_ROLES.join()}}') THEN 'protected'
      WHEN starts_with(application_name, 'understudy router') THEN 'background' ELSE 'user' END AS kind,
    coalesce(host(client_addr) || ':' || client_port, CASE WHEN client_port = -1 THEN 'local' END, '') AS "clientAddress",
    coalesce(application_name, '') AS application, coalesce(usename, '') AS role, coalesce(datname, '') AS database,
    coalesce(ssl, false) AS tls, ${toAgeMs('backend_start')} AS "connectedMs",
    CASE WHEN backend_type = 'walsender' THEN 'replication' ELSE coalesce(state, 'unknown') END AS state,
    ${toAgeMs(STATE_START_SQL)} AS "stateAgeMs", coalesce(${toTag(STATE_START_SQL)}, '') AS "stateTag",
    CASE WHEN xact_start IS NOT NULL THEN ${toAgeMs('xact_start')} END AS "transactionAgeMs",
    coalesce(${TRANSACTION_TAG_SQL}, '') AS "transactionTag",
    CASE WHEN state = 'active' AND backend_type <> 'walsender' THEN wait_event_type || ':' || wait_event END AS "waitEvent",
    CASE WHEN state IS NULL THEN '' ELSE ${STATEMENT_SQL} END AS statement,
    CASE WHEN wait_event_type = 'Lock' OR awaited IS NOT NULL THEN pg_blocking_pids(pid) ELSE '{}' END AS "blockerPids",
    awaited AS "awaitedRelation", coalesce(held, '{}') AS "lockedRelations",
    coalesce((SELECT CASE WHEN is_lock AND a.pid::text = ANY (string_to_array(blockers, ',')) THEN 'yes'
      WHEN a.pid::text = split_part(blockers, ',', 1) THEN 'probably' END FROM startup), 'no') AS "blocksReplay"
  FROM pg_stat_activity a LEFT JOIN pg_stat_ssl USING (pid) LEFT JOIN locks USING (pid)
  WHERE backend_type IS DISTINCT FROM 'parallel worker' AND pid <> pg_backend_pid()) backend`;

/** A backend to signal, and what must not have changed since it was listed. */
export interface SignalTarget {
  readonly backend: Pick<ServerBackend, 'pid' | 'stateTag' | 'transactionTag'>;
  readonly unchanged: 'process' | 'transaction' | 'statement';
}

/**
 * Builds a query that returns one value: a JSON object with the PID of each unchanged target, and whether it was
 * signalled. The rights are checked as in pg_signal_backend (signalfuncs.c), whose error would skip the other targets.
 */
export function buildSignalSql(action: ActivityAction, targets: readonly SignalTarget[]): string {
  const keys = targets.map(({ backend: { pid, transactionTag, stateTag }, unchanged }) =>
    unchanged === 'process' ? pid : `${pid}/${unchanged === 'statement' ? stateTag : transactionTag}`,
  );
  return `SELECT coalesce(json_object_agg(pid, CASE WHEN current_setting('is_superuser')::bool
      OR NOT rolsuper AND (pg_has_role(usesysid, 'USAGE') OR pg_has_role('pg_signal_backend', 'USAGE'))
      THEN pg_${action}_backend(pid) ELSE false END), '{}')::text AS value
    FROM pg_stat_activity LEFT JOIN pg_roles ON oid = usesysid
    WHERE ARRAY[pid::text, pid || '/' || coalesce(${TRANSACTION_TAG_SQL}, ''), pid || '/' || ${toTag(STATE_START_SQL)}]
      && '{${keys.join()}}' ${action === 'cancel' ? "AND wait_event IS DISTINCT FROM 'SyncRep'" : ''}`;
}

/** Builds a query that returns one value: `role` or `database` if that name does not exist, and otherwise null. */
export function buildUnknownNameSql(role: string | undefined, database: string | undefined): string {
  const escapeCharacter = (character: string): string =>
    `\\+${character.codePointAt(0)?.toString(16).padStart(6, '0')}`;
  const lacks = (source: string, name: string | undefined): string =>
    name === undefined ? 'false' : `U&'${[...name].map(escapeCharacter).join('')}' NOT IN (SELECT ${source})`;
  return `SELECT CASE WHEN ${lacks('rolname FROM pg_roles', role)} THEN 'role'
    WHEN ${lacks('datname FROM pg_database', database)} THEN 'database' END AS value`;
}
