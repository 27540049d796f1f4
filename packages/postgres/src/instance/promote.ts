// Promotes a replica onto a given timeline, and reads the transaction ID boundary: every transaction of the old primary
// with an ID at or above the boundary was lost in the failover. Routers use the boundary to determine whether commits
// that were in flight took effect.

import { type Lsn, PostgresError } from '@understudy/core/cluster';
import { pollUntil } from '@understudy/os';
import type { Connection } from '../client/connection.ts';
import { STAT_ACTIVITY_SQL } from '../client/stat-functions.ts';
import type { ServerSpec } from '../config/spec.ts';
import { readTimelineHistory, reservePromotionTimeline } from '../formats/timeline-files.ts';
import { queryDuringRecovery, type RunningServer } from './running-server.ts';

const POLL_MS = 3;
/** After a second the polls slow down, so as not to compete with a long replay. */
const SLOW_POLL_MS = 50;
const PROMOTED_SEGMENT_SQL =
  'SELECT pg_catalog.pg_walfile_name(pg_catalog.pg_current_wal_insert_lsn()) AS segment WHERE NOT pg_catalog.pg_is_in_recovery()';

/** The result of a promotion. */
export interface PromotionResult {
  readonly timeline: number;
  /** Where the new timeline begins. */
  readonly switchLsn: Lsn;
  /**
   * The transaction ID boundary (xid8, in decimal). Before its promotion, the replica had received no commit with this
   * ID or a higher one. Null if the boundary is unknown because replay had not finished before the promotion.
   */
  readonly xidBoundary: string | null;
}

/**
 * Returns a row if the startup process is waiting for more WAL, which means that all available records have been
 * replayed (see wait_event_names.txt).
 */
const REPLAY_IDLE_SQL = `SELECT 1 AS yes FROM ${STAT_ACTIVITY_SQL}
  WHERE backend_type = 'startup' AND wait_event IN ('RecoveryWalStream', 'RecoveryRetrieveRetryInterval', 'RecoveryWalAll')`;
/**
 * This must be a separate statement that runs after REPLAY_IDLE_SQL. In a combined statement the snapshot would be
 * taken first, and could miss a commit that was replayed before the startup process became idle.
 */
export const XID_BOUNDARY_SQL = 'SELECT pg_catalog.pg_snapshot_xmax(pg_catalog.pg_current_snapshot())::text AS xid';
/**
 * How long a promotion waits for replay to finish in order to read the boundary. The wait costs little, because the
 * promotion would have to replay the remaining WAL anyway.
 */
const XID_BOUNDARY_WAIT_MS = 250;

/**
 * Promotes a running replica that has stopped receiving WAL, and resolves when the server accepts writes. `timeline` is
 * the number that the new timeline must have, or null to let PostgreSQL choose. Set synchronous_standby_names
 * beforehand, so that it already applies to the first commit. The server first replays all its WAL, so there is no
 * timeout. Throws `timeline-unavailable`, `not-running`, connection errors and the signal's reason.
 */
export async function promoteServer(
  spec: ServerSpec,
  running: RunningServer,
  timeline: number | null,
  signal: AbortSignal,
): Promise<PromotionResult> {
  const { dataDirectory } = spec.paths;
  const xidBoundary = await running.withConnection(signal, async connection => {
    const [system] = await connection.query('IDENTIFY_SYSTEM');
    const currentTimeline = Number(system?.[0]?.['timeline']);
    if (timeline !== null) await reservePromotionTimeline(spec.account, dataDirectory, currentTimeline, timeline);
    const boundary = await readXidBoundary(connection);
    await connection.query('SELECT pg_catalog.pg_promote(wait => false)');
    return boundary;
  });
  return { ...(await waitForPromotion(running, dataDirectory, timeline, signal)), xidBoundary };
}

/** Waits for a requested promotion to finish. Throws the same errors as promoteServer. */
export async function waitForPromotion(
  running: RunningServer,
  dataDirectory: string,
  timeline: number | null,
  signal: AbortSignal,
): Promise<Omit<PromotionResult, 'xidBoundary'>> {
  const readSegment = async (): Promise<string | null> =>
    (await queryDuringRecovery(running, PROMOTED_SEGMENT_SQL, signal))[0]?.[0]?.['segment'] ?? null;
  const segment =
    (await pollUntil(readSegment, { intervalMs: POLL_MS, timeoutMs: 1000 })) ??
    (await pollUntil(readSegment, { intervalMs: SLOW_POLL_MS, timeoutMs: Number.POSITIVE_INFINITY }))!;
  const newTimeline = Number.parseInt(segment.slice(0, 8), 16);
  if (timeline !== null && newTimeline !== timeline) {
    throw new PostgresError('timeline-unavailable', `the promotion took timeline ${newTimeline}, not ${timeline}`);
  }
  const parentTimeline = (await readTimelineHistory(dataDirectory, newTimeline)).at(-1);
  return { timeline: newTimeline, switchLsn: parentTimeline?.endLsn ?? 0n };
}

/**
 * Reads the transaction ID boundary, or returns null if replay does not finish in time. Call this after the server has
 * stopped receiving WAL, but before the promotion, because a promoted server assigns new transaction IDs.
 */
async function readXidBoundary(connection: Connection): Promise<string | null> {
  const tryRead = async (): Promise<string | null> => {
    const [replayIdleRows, boundary] = await connection.query(`${REPLAY_IDLE_SQL}; ${XID_BOUNDARY_SQL}`);
    return replayIdleRows?.[0] ? (boundary?.[0]?.['xid'] ?? null) : null;
  };
  return await pollUntil(tryRead, { intervalMs: POLL_MS, timeoutMs: XID_BOUNDARY_WAIT_MS });
}
