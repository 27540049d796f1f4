import { performance } from 'node:perf_hooks';
import { AGENT_ROLE, REPLICATION_ROLE } from '@understudy/core/cluster';
import type { Position } from '@understudy/core/routing';
import type { ServerConnection } from '../servers/server-connection.ts';
import { ChildList } from './child-list.ts';
import type { Monitor } from './monitor.ts';

/**
 * Processes that commit nothing for a user: PostgreSQL's own, senders of WAL that cannot run SQL, and the sessions in which Understudy looks at the server and keeps its roles. Any other
 * kind may: a background worker, or a sender that is still logging in and has no database yet. The view reads catalogues that somebody may have locked, and the questions behind this one must not wait for that.
 */
const BYSTANDERS = `SET LOCAL lock_timeout = 1;
  SELECT pid FROM pg_stat_activity
  WHERE backend_type IN ('checkpointer', 'background writer', 'walwriter', 'walsummarizer', 'io worker', 'archiver', 'autovacuum launcher', 'logical replication launcher')
    OR backend_type = 'walsender' AND datid IS NULL AND usesysid IS NOT NULL
    OR backend_type IN ('client backend', 'walsender') AND (usename = current_user OR usename IN ('${AGENT_ROLE}', '${REPLICATION_ROLE}') AND datname = current_database())`;

/** A census costs more than a question: it is taken when so many have been asked without one. */
const QUESTIONS_PER_CENSUS = 100;
/** After one that found a stranger. */
const RETRY_MS = 1000;

/** All processes of the primary are bystanders, or serve these connections of the router's. */
interface Census {
  readonly processes: ChildList;
  readonly own: readonly ServerConnection[];
}

/**
 * Proves that a primary on this machine has committed nothing since it last told its position, so that it need not be asked again. A commit takes a process. So if the server
 * has had no processes but bystanders and the router's own, and the router has given these no work, there was none. Whatever is in doubt proves nothing.
 */
export class StillPrimary {
  readonly #monitor: Monitor;
  readonly #pooled: () => Iterable<ServerConnection>;
  #census: Census | null = null;
  /** The last answer, and how much work there had been before it was asked for. */
  #told: { readonly position: Position; readonly work: number } | null = null;
  #questions = 0;
  #notBeforeMs = 0;

  /** `pooled`: the connections on which the router serves clients there. */
  constructor(monitor: Monitor, pooled: () => Iterable<ServerConnection>) {
    this.#monitor = monitor;
    this.#pooled = pooled;
  }

  /** A position that covers every commit up to this moment; null: the primary must be asked. */
  position(): Position | null {
    const [census, told] = [this.#census, this.#told];
    if (census === null || told === null || workOf(census) !== told.work) return null;
    if (census.processes.isUnchanged()) return told.position;
    this.#forget();
    return null;
  }

  /** Asks the primary, one question at a time. Rejects as {@link Monitor.probePrimary} does. */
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
    // Only of a server that has its socket here is it known that its process IDs are this machine's.
    const processes = server.socket === undefined || processId === null ? null : ChildList.around(processId);
    if (processes === null) return;
    // Who is asked about after the list was made is the one in the list, or the list has changed.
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

/** A number that grows with every message to these connections. Null: one of them is at work, or was given up and may still be. */
function workOf({ own }: Census): number | null {
  let work = 0;
  for (const { expectations, lost } of own) {
    if (lost || expectations.size > 0) return null;
    work += expectations.total;
  }
  return work;
}
