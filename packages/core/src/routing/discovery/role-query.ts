// The queries that determine the identity, role and position of a server in an externally managed cluster.

import { endOfLastRecord, type Lsn, maxLsn, parseLsn } from '../../cluster/lsn.ts';

/**
 * Returns a text that identifies one run of one server: the microsecond at which its postmaster started, and its port.
 * Any role may run the query, and no setting affects the result. The system identifier would not do, because replicas
 * share it, nor would the server's own address, because one server may have several.
 */
export const SERVER_RUN_QUERY: string = `SET TRANSACTION ISOLATION LEVEL READ COMMITTED;
  SELECT pg_catalog.concat(EXTRACT('epoch' FROM pg_catalog.pg_postmaster_start_time()), ':', pg_catalog.current_setting('port'))`;

/**
 * The functions that a hosted service may refuse, with the role of the servers on which the router calls them.
 * Replicas can serve reads only with those that are `needed`; the others improve what the router knows.
 */
const OPTIONAL_FUNCTIONS = {
  pg_current_wal_insert_lsn: { on: 'primary', isNeeded: true },
  pg_current_wal_flush_lsn: { on: 'primary', isNeeded: false },
  pg_walfile_name: { on: 'primary', isNeeded: true },
  pg_last_wal_replay_lsn: { on: 'replica', isNeeded: true },
  pg_get_wal_replay_pause_state: { on: 'replica', isNeeded: true },
  pg_last_wal_receive_lsn: { on: 'replica', isNeeded: false },
  pg_stat_get_wal_receiver: { on: 'replica', isNeeded: false },
  pg_control_checkpoint: { on: 'replica', isNeeded: false },
  pg_control_recovery: { on: 'replica', isNeeded: false },
  pg_stat_get_wal_senders: { on: 'both', isNeeded: false },
  pg_get_replication_slots: { on: 'both', isNeeded: false },
  pg_control_system: { on: 'both', isNeeded: false },
} as const;

export type OptionalFunction = keyof typeof OPTIONAL_FUNCTIONS;

/** For each optional function, a query that fails if the server refuses that function. */
export const FUNCTION_CHECKS: readonly (readonly [name: OptionalFunction, sql: string])[] = Object.entries(
  OPTIONAL_FUNCTIONS,
).map(([name, { on }]) => {
  const condition = { primary: 'NOT r', replica: 'r', both: 'true' }[on];
  // With a constant argument, the planner would make the call on a replica too.
  const argument = name === 'pg_walfile_name' ? "CASE WHEN NOT r THEN '0/1'::pg_catalog.pg_lsn END" : '';
  const call = `pg_catalog.${name}(${argument})`;
  return [
    name as OptionalFunction,
    on === 'both'
      ? `SELECT ${call}`
      : `SELECT CASE WHEN ${condition} THEN ${call} END FROM pg_catalog.pg_is_in_recovery() r`,
  ];
});

/** A server's role and position, as reported by the server itself. */
export interface ServerRoleReport {
  readonly role: 'primary' | 'replica';
  /** The replay LSN of a replica or the insert LSN of a primary. Null if the server does not report it. */
  readonly lsn: Lsn | null;
  /** The end of the WAL on the server's disk, which a replica may not have replayed yet. */
  readonly flushedLsn: Lsn | null;
  /** The process ID of a replica's WAL receiver. Null if it does not stream, or does not say. */
  readonly receiverPid: string | null;
  /** The number of WAL senders without a logical slot. Null if it does not say. */
  readonly senderCount: number | null;
  /** 0 if the server does not report its timeline. */
  readonly timeline: number;
  /** False if a replica may already be on a newer timeline than it reports. */
  readonly isTimelineExact: boolean;
  /** The system identifier from pg_control, or null if the server does not report it. */
  readonly systemIdentifier: string | null;
  /** The lowest transaction ID (xid8, in decimal) of which the server has no record. */
  readonly nextXid: string;
  /** The value of `hot_standby_feedback`. */
  readonly hasFeedback: boolean;
  readonly uptimeMs: number;
  /** When this connection's backend last read the configuration files. */
  readonly configLoadTime: string;
  /** The result of `parseResultSettings`. Absent if the settings were not read this time. */
  readonly resultSettings?: Readonly<Record<string, string>>;
  readonly refusedFunctions: readonly OptionalFunction[];
}

/** A report, with the times (monotonic clock) between which the server has made it. */
export interface TimedReport {
  readonly report: ServerRoleReport;
  readonly askedAtMs: number;
  readonly answeredAtMs: number;
}

/** Returns the functions that the server refuses, and without which no replica can be shown to be fresh. */
export function listMissingFunctions({ role, refusedFunctions }: ServerRoleReport): readonly OptionalFunction[] {
  return refusedFunctions.filter(name => OPTIONAL_FUNCTIONS[name].isNeeded && OPTIONAL_FUNCTIONS[name].on === role);
}

/**
 * Returns the query for {@link parseServerRole}. It does not mention the refused functions, because PostgreSQL checks
 * the privilege even in a branch that it does not take.
 *
 * Only members of pg_read_all_stats see the timeline of the WAL receiver. For other roles a replica's timeline comes
 * from pg_control, which learns of a new timeline at the latest with the next restartpoint.
 */
export function buildServerRoleQuery(refused: readonly OptionalFunction[]): string {
  const unlessRefused = (sql: string): string => (refused.some(name => sql.includes(`.${name}(`)) ? 'NULL' : sql);
  const walFile = 'pg_catalog.pg_walfile_name(pg_catalog.pg_current_wal_insert_lsn())';
  const senderCount = `(SELECT pg_catalog.count(*) FROM (SELECT pid FROM pg_catalog.pg_stat_get_wal_senders()
    EXCEPT SELECT active_pid FROM pg_catalog.pg_get_replication_slots() WHERE datoid IS NOT NULL) s)`;
  return `SELECT r, CASE WHEN r THEN ${unlessRefused('pg_catalog.pg_last_wal_replay_lsn()')}
    ELSE ${unlessRefused('pg_catalog.pg_current_wal_insert_lsn()')} END,
  CASE WHEN r THEN ${unlessRefused('(SELECT received_tli FROM pg_catalog.pg_stat_get_wal_receiver())')}
    ELSE ${unlessRefused(`('x' OPERATOR(pg_catalog.||) pg_catalog.substr(${walFile}, 1, 8))::bit(32)::int`)} END,
  CASE WHEN r THEN greatest(0, ${unlessRefused('(pg_catalog.pg_control_checkpoint()).timeline_id')},
    ${unlessRefused('(pg_catalog.pg_control_recovery()).min_recovery_end_timeline')}) END,
  ${unlessRefused('(pg_catalog.pg_control_system()).system_identifier')},
  (SELECT x::pg_catalog.text::numeric OPERATOR(pg_catalog.+) pg_catalog.age(x::pg_catalog.xid)
    FROM pg_catalog.pg_snapshot_xmax(pg_catalog.pg_current_snapshot()) x),
  pg_catalog.current_setting('hot_standby_feedback'),
  CASE WHEN r THEN ${unlessRefused('pg_catalog.pg_last_wal_receive_lsn()')}
    ELSE ${unlessRefused('pg_catalog.pg_current_wal_flush_lsn()')} END,
  CASE WHEN r THEN ${unlessRefused('(SELECT pid FROM pg_catalog.pg_stat_get_wal_receiver())')} END,
  ${unlessRefused(senderCount)}, pg_catalog.pg_conf_load_time(),
  EXTRACT('epoch' FROM pg_catalog.now() OPERATOR(pg_catalog.-) pg_catalog.pg_postmaster_start_time())
  FROM pg_catalog.pg_is_in_recovery() r`;
}

/**
 * Returns the system identifier, which is the same on all servers of a cluster, as decimal text. The query fails for a
 * role without the required privilege.
 */
export const SYSTEM_IDENTIFIER_QUERY: string =
  'SELECT system_identifier::pg_catalog.text FROM pg_catalog.pg_control_system()';

/** Parses the text-format row of the query that {@link buildServerRoleQuery} has built for `refusedFunctions`. */
export function parseServerRole(
  row: readonly (string | null)[],
  refusedFunctions: readonly OptionalFunction[],
): ServerRoleReport {
  const [inRecovery, lsnText, currentTimeline, storedTimeline, systemIdentifier, nextXid, feedback, ...rest] = row;
  const [flushedText, receiverPid = null, senderCount, configLoadTime, uptimeSeconds] = rest;
  const role = inRecovery === 't' ? 'replica' : 'primary';
  const lsn = lsnText ? parseLsn(lsnText) : null;
  const flushed = flushedText ? parseLsn(flushedText) : null;
  const exactTimeline = Number(currentTimeline ?? 0);
  return {
    role,
    lsn,
    flushedLsn: lsn && (role === 'primary' ? (flushed ?? endOfLastRecord(lsn)) : maxLsn(lsn, flushed ?? 0n)),
    receiverPid,
    senderCount: senderCount ? Number(senderCount) : null,
    timeline: exactTimeline || Number(storedTimeline ?? 0),
    isTimelineExact: exactTimeline > 0,
    systemIdentifier: systemIdentifier ?? null,
    nextXid: nextXid ?? '0',
    hasFeedback: feedback === 'on',
    uptimeMs: Number(uptimeSeconds) * 1000,
    configLoadTime: configLoadTime ?? '',
    refusedFunctions,
  };
}
