// The queries that determine the role, position and identity of a server in an externally managed cluster.

import { endOfLastRecord, parseLsn } from '../../cluster/lsn.ts';
import type { TimelinePosition } from '../floors.ts';
import type { ServerRoleReport } from './infer-topology.ts';

/**
 * Returns whether the server is in recovery, its replay or insert LSN, its timeline and its next transaction ID.
 * If the database user lacks the privilege to see the WAL receiver's status, a replica's timeline comes from its last
 * restartpoint and may therefore be older than the actual one.
 */
export const SERVER_ROLE_QUERY: string = `SELECT pg_catalog.pg_is_in_recovery(), CASE WHEN pg_catalog.pg_is_in_recovery()
    THEN pg_catalog.pg_last_wal_replay_lsn() ELSE pg_catalog.pg_current_wal_insert_lsn() END::pg_catalog.text,
  CASE WHEN pg_catalog.pg_is_in_recovery()
    THEN coalesce((SELECT received_tli FROM pg_catalog.pg_stat_get_wal_receiver()), (SELECT timeline_id FROM pg_catalog.pg_control_checkpoint()))
    ELSE ('x' OPERATOR(pg_catalog.||) pg_catalog.substr(pg_catalog.pg_walfile_name(pg_catalog.pg_current_wal_insert_lsn()), 1, 8))::bit(32)::int END,
  (SELECT x::pg_catalog.text::numeric OPERATOR(pg_catalog.+) pg_catalog.age(x::pg_catalog.xid)
    FROM pg_catalog.pg_snapshot_xmax(pg_catalog.pg_current_snapshot()) x)`;

/**
 * Returns the system identifier, which is the same on all servers of a cluster, as decimal text. The query fails for a
 * role without the required privilege.
 */
export const SYSTEM_IDENTIFIER_QUERY: string =
  'SELECT system_identifier::pg_catalog.text FROM pg_catalog.pg_control_system()';

/** A server's role and WAL position. The position is the replay LSN on a replica and the insert LSN on a primary. */
export interface ServerRoleAndWalPosition extends Pick<ServerRoleReport, 'role' | 'nextXid'>, TimelinePosition {}

/**
 * Parses the text-format row of {@link SERVER_ROLE_QUERY}. Returns null if the server has not replayed anything yet.
 */
export function parseServerRole(row: readonly (string | null)[]): ServerRoleAndWalPosition | null {
  const [inRecovery, lsn, timeline, nextXid] = row;
  if (!lsn) return null;
  const position = { timeline: Number(timeline ?? 0), nextXid: nextXid ?? undefined };
  if (inRecovery === 't') return { role: 'replica', ...position, lsn: parseLsn(lsn) };
  return { role: 'primary', ...position, lsn: endOfLastRecord(parseLsn(lsn)) };
}
