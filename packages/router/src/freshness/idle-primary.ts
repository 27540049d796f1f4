// Detects that a primary on this machine cannot have committed anything since the last probe (a query for its current
// WAL position). The router can then reuse the last result instead of probing again.
//
// Every commit needs a server process. The detector takes an inventory of the postmaster's children, and checks that
// each child either never commits user data or is the backend of one of the router's pooled connections. As long as the
// set of children is unchanged (`ChildProcessSnapshot`) and the router has sent nothing on those connections, no commit
// can have happened, and the last position is still valid. In any uncertain case the primary is probed.

import { performance } from 'node:perf_hooks';
import { AGENT_ROLE, REPLICATION_ROLE } from '@understudy/core/cluster';
import type { TimelinePosition } from '@understudy/core/routing';
import type { BackendConnection } from '../backend/connection.ts';
import { ChildProcessSnapshot } from './child-process-snapshot.ts';
import type { WalPositionMonitor } from './position-monitor.ts';

/**
 * Selects the processes that never commit user data: PostgreSQL's auxiliary processes, WAL senders that cannot run SQL,
 * and Understudy's own sessions for monitoring and role maintenance. Any other process might commit, for example a
 * background worker, or a WAL sender that is still logging in and has no database yet.
 *
 * pg_stat_activity reads catalogs that another session may have locked. Without the lock timeout, this query could wait
 * for such a lock and delay the probes that use the same connection.
 */
const NON_WRITING_PIDS_SQL = `SET LOCAL lock_timeout = 1;
  SELECT pid FROM pg_stat_activity
  WHERE backend_type IN ('checkpointer', 'background writer', 'walwriter', 'walsummarizer', 'io worker', 'archiver', 'autovacuum launcher', 'logical replication launcher')
    OR backend_type = 'walsender' AND datid IS NULL AND usesysid IS NOT NULL
    OR backend_type IN ('client backend', 'walsender') AND (usename = current_user OR usename IN ('${AGENT_ROLE}', '${REPLICATION_ROLE}') AND datname = current_database())`;

/** An inventory costs more than a probe, so the detector runs at least this many probes between two inventories. */
const PROBES_PER_INVENTORY = 100;
/**
 * Minimum delay before the next inventory after a failed one. An inventory fails if, for example, it finds an unknown
 * process.
 */
const INVENTORY_RETRY_MS = 1000;

/**
 * A list of the postmaster's child processes. Each process either never commits user data or is the backend of one of
 * `connections`.
 */
interface ProcessInventory {
  readonly processes: ChildProcessSnapshot;
  readonly connections: readonly BackendConnection[];
}

/** Probes the primary, and reuses the result for as long as the primary is known to be idle. */
export class IdlePrimaryDetector {
  readonly #monitor: WalPositionMonitor;
  readonly #getPooledConnections: () => Iterable<BackendConnection>;
  #inventory: ProcessInventory | null = null;
  /** The last probe result, and the value of {@link countSentMessagesIfIdle} just before that probe was sent. */
  #lastProbe: { readonly position: TimelinePosition; readonly messageCount: number } | null = null;
  #probesSinceInventory = 0;
  #nextInventoryAtMs = 0;

  /**
   * @param getPooledConnections Returns the router's pooled connections to the primary, on which clients' statements
   *   run.
   */
  constructor(monitor: WalPositionMonitor, getPooledConnections: () => Iterable<BackendConnection>) {
    this.#monitor = monitor;
    this.#getPooledConnections = getPooledConnections;
  }

  /** Returns a position at or past every commit so far, or null if the primary must be probed. */
  positionIfIdle(): TimelinePosition | null {
    const [inventory, lastProbe] = [this.#inventory, this.#lastProbe];
    if (inventory === null || lastProbe === null || countSentMessagesIfIdle(inventory) !== lastProbe.messageCount)
      return null;
    if (inventory.processes.isUnchanged()) return lastProbe.position;
    this.#discardInventory();
    return null;
  }

  /** Probes the primary. Calls must not overlap. Rejects like {@link WalPositionMonitor.probePrimary}. */
  async probe(): Promise<TimelinePosition> {
    const inventory = this.#inventory;
    const messageCount = inventory === null ? null : countSentMessagesIfIdle(inventory);
    this.#lastProbe = null;
    if (inventory?.connections.some(connection => connection.isLost)) this.#discardInventory();
    const position = await this.#monitor.probePrimary();
    if (messageCount !== null && inventory === this.#inventory) this.#lastProbe = { position, messageCount };
    if (
      this.#inventory === null &&
      ++this.#probesSinceInventory >= PROBES_PER_INVENTORY &&
      performance.now() >= this.#nextInventoryAtMs
    )
      void this.#takeInventory();
    return position;
  }

  end(): void {
    this.#nextInventoryAtMs = Number.POSITIVE_INFINITY;
    this.#discardInventory();
  }

  async #takeInventory(): Promise<void> {
    const { server, processId } = this.#monitor;
    this.#probesSinceInventory = 0;
    this.#nextInventoryAtMs = performance.now() + INVENTORY_RETRY_MS;
    // Only a Unix socket proves that the server runs on this machine, and therefore that its PIDs refer to local
    // processes.
    const processes =
      server.socket === undefined || processId === null ? null : ChildProcessSnapshot.forSiblingsOf(processId);
    if (processes === null) return;
    // Run the query after taking the snapshot. If a PID is reused between the two steps, the snapshot reports a change.
    // It is therefore safe to compare the snapshot's PIDs with those that the query returns.
    const nonWritingPidRows = await this.#monitor.query(NON_WRITING_PIDS_SQL).catch(() => []);
    const connections = [...this.#getPooledConnections()];
    const knownPids = new Set([
      ...nonWritingPidRows.map(([pid]) => Number(pid)),
      ...connections.map(({ cancelKey }) => cancelKey?.processId),
    ]);
    const hasEnded = this.#nextInventoryAtMs === Number.POSITIVE_INFINITY;
    if (hasEnded || !processes.pids.every(pid => knownPids.has(pid))) return processes.close();
    this.#discardInventory();
    this.#inventory = { processes, connections };
    this.#nextInventoryAtMs = 0;
  }

  #discardInventory(): void {
    this.#inventory?.processes.close();
    this.#inventory = null;
    this.#lastProbe = null;
  }
}

/**
 * Returns a counter that increases with every message sent on the inventory's connections. Returns null if a connection
 * is busy or lost, since the backend of a lost connection may still be running a statement.
 */
function countSentMessagesIfIdle({ connections }: ProcessInventory): number | null {
  let messageCount = 0;
  for (const { pendingResponses, isLost } of connections) {
    if (isLost || pendingResponses.size > 0) return null;
    messageCount += pendingResponses.totalExpected;
  }
  return messageCount;
}
