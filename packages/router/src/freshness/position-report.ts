// Asks a replica for its replay position in the same write as a read. The backend answers that question before it
// takes the read's snapshot, so the snapshot has every commit up to the position.

import { parseLsn } from '@understudy/core/cluster';
import type { ReplicaEvidence, ReplicaState } from '@understudy/core/routing';
import { type ErrorFields, frontend } from '@understudy/wire';
import type { BackendConnection } from '../backend/connection.ts';
import { INSUFFICIENT_PRIVILEGE } from '../backend/errors.ts';
import { InternalStatement } from '../backend/internal-statement.ts';
import { type Rows } from '../backend/pending-responses.ts';

/**
 * Replay makes a commit visible before it sends that commit's cache invalidations (xact_redo_commit in xact.c). The
 * snapshot therefore counts only if replay was idle after it was taken: streaming, and at the end of the received WAL.
 */
const REPORT = new InternalStatement(
  'position',
  `SELECT pg_catalog.pg_snapshot_xmin(pg_catalog.pg_current_snapshot()), (pg_catalog.pg_stat_get_wal_receiver()).pid,
    pg_catalog.pg_last_wal_receive_lsn(), pg_catalog.pg_last_wal_replay_lsn()`,
);

/**
 * A replica's answer. It holds for later snapshots on the same connection, and for no other connection, because a
 * client's function could replace the prepared statement.
 */
export interface PositionReport {
  /** Null until the answer arrives, and if the query has failed. */
  readonly evidence: ReplicaEvidence | null;
  /** True if the connection's role may not call the functions. */
  readonly isDenied: boolean;
  /** The connection's `writeCount` when the query was queued. */
  readonly writeCount: number;
}

/**
 * Queues the query ahead of the connection's next messages. It takes a snapshot before it reads the position, so
 * it must not run in a transaction that keeps its first snapshot. `onDone` is also called if the connection is lost.
 */
export function requestPositionReport(
  connection: BackendConnection,
  replica: ReplicaState,
  onDone?: () => void,
): PositionReport {
  const report = { evidence: null as ReplicaEvidence | null, isDenied: false, writeCount: connection.writeCount };
  // A replica only moves to newer timelines, so the LSN is never attributed to one that it had not reached.
  const { timeline } = replica.server;
  const rows: Rows = [];
  const onError = ({ code }: ErrorFields): void => {
    report.isDenied = code === INSUFFICIENT_PRIVILEGE;
    connection.statementCache.forgetInternalStatements();
  };
  const onAnswer = (ok: boolean): void => {
    const [xmin, receiver, received, replayed] = rows[0] ?? [];
    if (ok && replayed)
      report.evidence = {
        position: { timeline, lsn: parseLsn(replayed) },
        xmin: receiver && received === replayed ? BigInt(xmin!) : null,
      };
    onDone?.();
  };
  REPORT.send(connection, { isInternal: true, rows, onError, onDone: onAnswer });
  // A backend takes cache invalidations at the start of a transaction, so the read needs a new one.
  connection.exchange(frontend.SYNC, { isInternal: true, onError });
  return report;
}
