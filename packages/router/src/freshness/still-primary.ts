// Avoids probing a primary on this machine when it provably has not committed anything since the last probe.
//
// Every commit needs a server process. The detector takes a census of the postmaster's children and checks that each is either a process that never commits user data or the backend of one of the router's pooled connections. As long as the set of children is unchanged (`ChildProcessSnapshot`) and the router has sent nothing on those connections, no commit can have happened, and the last position is still valid. In any uncertain case the primary is probed.

import { performance } from 'node:perf_hooks';
import { AGENT_ROLE, REPLICATION_ROLE } from '@understudy/core/cluster';
import type { Position } from '@understudy/core/routing';
import type { ServerConnection } from '../servers/server-connection.ts';
import { ChildList } from './child-list.ts';
import type { Monitor } from './monitor.ts';

/**
 * Selects the processes that never commit user data: PostgreSQL's auxiliary processes, WAL senders that cannot run SQL, and the sessions in which Understudy monitors the server and maintains its roles. Any other process might, such as a background worker or a WAL sender that is still logging in and has no database yet.
 *
 * The lock timeout is needed because the view reads catalogs that another session may have locked, and probes queued behind this query must not wait for that.
 */
const BYSTANDERS = `SET LOCAL lock_timeout = 1;
  SELECT pid FROM pg_stat_activity
  WHERE backend_type IN ('checkpointer', 'background writer', 'walwriter', 'walsummarizer', 'io worker', 'archiver', 'autovacuum launcher', 'logical replication launcher')
    OR backend_type = 'walsender' AND datid IS NULL AND usesysid IS NOT NULL
    OR backend_type IN ('client backend', 'walsender') AND (usename = current_user OR usename IN ('${AGENT_ROLE}', '${REPLICATION_ROLE}') AND datname = current_database())`;

/** A census costs more than a probe, so it is taken only after this many probes without one. */
const QUESTIONS_PER_CENSUS = 100;
/** Delay before retrying after a census that found an unknown process. */
const RETRY_MS = 1000;

/** A snapshot in which every process of the primary is either non-writing or the backend of one of `connections`. */
interface Census {
  readonly processes: ChildList;
  readonly own: readonly ServerConnection[];
}

/** Probes the primary, and reuses the result for as long as the primary is provably idle. */
export class StillPrimary {
  readonly #monitor: Monitor;
  readonly #pooled: () => Iterable<ServerConnection>;
  #census: Census | null = null;
  /** The last probe result, and the message count just before that probe was sent. */
  #told: { readonly position: Position; readonly work: number } | null = null;
  #questions = 0;
  #notBeforeMs = 0;

  /** @param pooled Returns the router's pooled client connections to the primary. */
  constructor(monitor: Monitor, pooled: () => Iterable<ServerConnection>) {
    this.#monitor = monitor;
    this.#pooled = pooled;
  }

  /** Returns a position that covers every commit so far, or null if the primary must be probed. */
  position(): Position | null {
    const [census, told] = [this.#census, this.#told];
    if (census === null || told === null || workOf(census) !== told.work) return null;
    if (census.processes.isUnchanged()) return told.position;
    this.#forget();
    return null;
  }

  /** Probes the primary. Calls must not overlap. Rejects like {@link PositionMonitor.probePrimary}. */
  async ask(): Promise<Position> {
    const census = this.#census;
    const work = census === null ? null : workOf(census);
    this.#told = null;
    if (census?.own.some(connection => connection.lost)) this.#forget();
    const position = await this.#monitor.probePrimary();
    if (work !== null && census === this.#census) this.#told = { position, work };
    if (this.#census === null && ++this.#questions >= QUESTIONS_PER_CENSUS && performance.now() >= this.#notBeforeMs)
      void this.#takeCensus();
    return position;
  }

  end(): void {
    this.#notBeforeMs = Number.POSITIVE_INFINITY;
    this.#forget();
  }

  async #takeCensus(): Promise<void> {
    const { server, processId } = this.#monitor;
    this.#questions = 0;
    this.#notBeforeMs = performance.now() + RETRY_MS;
    // The server's PIDs are known to belong to this machine only if it is reached through a Unix socket.
    const processes = server.socket === undefined || processId === null ? null : ChildList.around(processId);
    if (processes === null) return;
    // Query after taking the snapshot: a PID in the result is then the same process as in the snapshot, or else the snapshot shows a change.
    const bystanders = await this.#monitor.ask(BYSTANDERS).catch(() => []);
    const own = [...this.#pooled()];
    const known = new Set([...bystanders.map(([pid]) => Number(pid)), ...own.map(({ key }) => key?.processId)]);
    const hasEnded = this.#notBeforeMs === Number.POSITIVE_INFINITY;
    if (hasEnded || !processes.pids.every(pid => known.has(pid))) return processes.close();
    this.#forget();
    this.#census = { processes, own };
    this.#notBeforeMs = 0;
  }

  #forget(): void {
    this.#census?.processes.close();
    this.#census = null;
    this.#told = null;
  }
}

/** Returns a counter that increases with every message sent on the census's connections. Returns null if one of them is busy, or was lost and may still be running a statement. */
function workOf({ own }: Census): number | null {
  let work = 0;
  for (const { expectations, lost } of own) {
    if (lost || expectations.size > 0) return null;
    work += expectations.total;
  }
  return work;
}
