import type { Lsn } from '@understudy/core/cluster';
import { ACTIVITY } from './activity.ts';
import type { Connection } from './connection.ts';
import { PostgresError } from './errors.ts';
import type { ServerSpec } from './replication.ts';
import type { RunningServer } from './running-server.ts';
import { readTimelineHistory, reserveTimeline } from './timeline-files.ts';
import { pollUntil } from './wait.ts';

const POLL_MS = 3;

export interface Promotion {
  readonly timeline: number;
  /** Where the new timeline begins. */
  readonly switchLsn: Lsn;
  /** See MemberReport; null: it had not replayed all that it had when it was promoted, so that nothing certain can be said. */
  readonly xidBoundary: string | null;
}

/** The startup process waits for more WAL: all records that are there have been replayed. (WAIT_EVENT_… in wait_event_names.txt) */
const HAS_REPLAYED_ALL = `SELECT 1 AS yes FROM ${ACTIVITY}
  WHERE backend_type = 'startup' AND wait_event IN ('RecoveryWalStream', 'RecoveryRetrieveRetryInterval', 'RecoveryWalAll')`;
/** In a statement of its own: a snapshot that is older than the answer before could miss a commit that was replayed in between. */
const BOUNDARY = 'SELECT pg_catalog.pg_snapshot_xmax(pg_catalog.pg_current_snapshot())::text AS xid';
/** A promotion does not wait longer than this for it. What is left to replay takes its time in any case. */
const BOUNDARY_WAIT_MS = 250;

/**
 * Promotes a running, isolated replica and returns when it takes writes. `timeline` is the number that it must write; null leaves the choice
 * to PostgreSQL. Its synchronous names must be set before, since they bind the first commit.
 * Throws `promote-timeout`, `timeline-unavailable`, and what the connection throws.
 */
export async function promoteServer(
  spec: ServerSpec,
  running: RunningServer,
  timeline: number | null,
  deadlineMs: number,
): Promise<Promotion> {
  const { dataDirectory } = spec.paths;
  return await running.ask(deadlineMs, async connection => {
    const [system] = await connection.query('IDENTIFY_SYSTEM');
    const current = Number(system?.[0]?.['timeline']);
    if (timeline !== null) await reserveTimeline(spec.account, dataDirectory, current, timeline);
    const xidBoundary = await readXidBoundary(connection);
    await connection.query('SELECT pg_catalog.pg_promote(wait => false)');
    return { ...(await awaitPromotion(connection, dataDirectory, timeline, deadlineMs)), xidBoundary };
  });
}

/** Returns when a promotion that was asked for is done. Throws as promoteServer does. */
export async function awaitPromotion(
  connection: Connection,
  dataDirectory: string,
  timeline: number | null,
  deadlineMs: number,
): Promise<Omit<Promotion, 'xidBoundary'>> {
  const segment = await pollUntil(
    async () => {
      const [rows] = await connection.query(
        'SELECT pg_catalog.pg_walfile_name(pg_catalog.pg_current_wal_insert_lsn()) AS segment WHERE NOT pg_catalog.pg_is_in_recovery()',
      );
      return rows?.[0]?.['segment'] ?? null;
    },
    { intervalMs: POLL_MS, deadlineMs },
  );
  if (segment === null) throw new PostgresError('promote-timeout', `the promotion did not finish within ${deadlineMs} ms`);
  const promoted = Number.parseInt(segment.slice(0, 8), 16);
  if (timeline !== null && promoted !== timeline) {
    throw new PostgresError('timeline-unavailable', `the promotion took timeline ${promoted}, not ${timeline}`);
  }
  const last = (await readTimelineHistory(dataDirectory, promoted)).at(-1);
  return { timeline: promoted, switchLsn: last?.endLsn ?? 0n };
}

/** To be asked while the server takes no more WAL, and before it is promoted: afterwards anybody may be given IDs. */
async function readXidBoundary(connection: Connection): Promise<string | null> {
  const ask = async (): Promise<string | null> => {
    const [hasReplayed, boundary] = await connection.query(`${HAS_REPLAYED_ALL}; ${BOUNDARY}`);
    return hasReplayed?.[0] ? (boundary?.[0]?.['xid'] ?? null) : null;
  };
  return await pollUntil(ask, { intervalMs: POLL_MS, deadlineMs: BOUNDARY_WAIT_MS });
}
