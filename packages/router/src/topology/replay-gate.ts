// Holds back a router's other work on a new primary until the transactions that lost their locks with the old primary
// have been replayed. The gate only gives them a chance. Safety rests on the check after each replay, because other
// routers and direct clients do not wait.

import { setTimeout as sleep } from 'node:timers/promises';
import type { LostServerRun } from '@understudy/core/routing';
import type { BackendConnection } from '../backend/connection.ts';
import type { RouterOptions } from '../options.ts';
import { connectAsRouterRole } from '../pool/internal-connection.ts';
import type { RouterEvent } from './source.ts';
import type { TopologyTracker } from './topology-tracker.ts';

/** The longest time that the gate stays closed. */
const MAX_CLOSED_MS = 3_000;
/** The interval at which a closed gate checks whether the remaining replays only wait for locks. */
const LOCK_WAIT_POLL_MS = 200;

/** Tracks the sessions whose transactions wait for a replay. A session is identified by any object. */
export class ReplayGate {
  readonly #topologyTracker: Readonly<TopologyTracker>;
  readonly #options: RouterOptions;
  readonly #onEvent: (event: RouterEvent) => void;
  readonly #sessions = new Map<object, LostServerRun>();
  readonly sessions: ReadonlyMap<object, LostServerRun> = this.#sessions;
  #closure: { readonly opened: Promise<void>; readonly open: () => void; readonly timer: NodeJS.Timeout } | null = null;
  /** True if the gate has stopped waiting for the present sessions. It then stays open until another joins. */
  #hasStoppedWaiting = false;
  #observer: { readonly term: number; readonly connection: Promise<BackendConnection> } | null = null;
  /**
   * The backends on which transactions have been replayed, by process ID, each with a function that gives up its
   * transaction. Cleared when no session is left.
   */
  readonly replays: Map<number, () => void> = new Map();

  constructor(
    topologyTracker: Readonly<TopologyTracker>,
    options: RouterOptions,
    onEvent: (event: RouterEvent) => void,
  ) {
    this.#topologyTracker = topologyTracker;
    this.#options = options;
    this.#onEvent = onEvent;
  }

  /** Resolves when the gate opens. Null while it is open. */
  get opened(): Promise<void> | null {
    return this.#closure?.opened ?? null;
  }

  join(session: object, run: LostServerRun): void {
    this.#sessions.set(session, run);
    this.#hasStoppedWaiting = false;
    if (this.#canReplaySucceed(run)) this.#close();
  }

  leave(session: object): void {
    if (this.#sessions.delete(session) && this.#sessions.size === 0) this.stop();
  }

  onTopology(): void {
    if ([...this.#sessions.values()].some(run => this.#canReplaySucceed(run))) this.#close();
    else this.#open();
  }

  /** Opens the gate, and closes its connection. */
  stop(): void {
    this.#open();
    this.replays.clear();
    this.#closeObserver();
  }

  /**
   * Runs a query on the primary of `term`, outside any client's transaction. The sessions share one connection for
   * this, so call it only for a session that has joined. Rejects if there is no result within `connectTimeoutMs`.
   */
  async query(term: number, sql: string): Promise<(string | null)[][]> {
    const { topology } = this.#topologyTracker;
    if (topology.term !== term || topology.primary.kind === 'absent') throw new Error('the primary has changed');
    if (this.#observer?.term !== term) this.#closeObserver();
    const observer = (this.#observer ??= {
      term,
      connection: connectAsRouterRole(topology.primary.server, this.#options),
    });
    let timer: NodeJS.Timeout | undefined;
    try {
      const connection = await observer.connection;
      const onTimeout = (): void => connection.destroy(new Error('the server did not answer in time'));
      timer = setTimeout(onTimeout, this.#options.connectTimeoutMs);
      return await connection.query(sql);
    } catch (error) {
      if (this.#observer === observer) this.#closeObserver();
      throw error;
    } finally {
      clearTimeout(timer);
    }
  }

  /** Returns false while the server that lost the locks is still the primary, or no other has opened yet. */
  #canReplaySucceed(run: LostServerRun): boolean {
    const { topology, xidBoundaries } = this.#topologyTracker;
    return topology.primary.kind === 'open' && xidBoundaries.findFirstXidAfter(run, topology) !== null;
  }

  #close(): void {
    if (this.#closure !== null || this.#hasStoppedWaiting) return;
    let open = (): void => undefined;
    const opened = new Promise<void>(resolve => (open = resolve));
    const timer = setTimeout(() => this.#stopWaiting(`they have taken ${MAX_CLOSED_MS} ms`), MAX_CLOSED_MS);
    this.#closure = { opened, open, timer };
    void this.#watchLockWaits(opened);
  }

  /**
   * Opens the gate once every remaining replay waits for a lock. If a replayed transaction holds such a lock, it is
   * given up: the old primary had granted the lock to both, because the first holder's backend exited before the other.
   */
  async #watchLockWaits(opened: Promise<void>): Promise<void> {
    for (;;) {
      await sleep(LOCK_WAIT_POLL_MS, undefined, { ref: false });
      if (this.opened !== opened) return;
      const pids = [...this.replays.keys()].join();
      const sql = `SELECT pid, unnest(pg_blocking_pids(pid)) FROM unnest('{${pids}}'::int4[]) pid`;
      const waits = await this.query(this.#topologyTracker.topology.term, sql).catch(() => []);
      if (this.opened !== opened) return;
      if (new Set(waits.map(([pid]) => pid)).size < this.#sessions.size) continue;
      for (const [, blocker] of waits) this.replays.get(Number(blocker))?.();
      return this.#stopWaiting('they wait for locks');
    }
  }

  #stopWaiting(reason: string): void {
    const message = `new writes no longer wait for ${this.#sessions.size} replays: ${reason}`;
    this.#onEvent({ kind: 'warning', message });
    this.#hasStoppedWaiting = true;
    this.#open();
  }

  #open(): void {
    clearTimeout(this.#closure?.timer);
    this.#closure?.open();
    this.#closure = null;
  }

  #closeObserver(): void {
    this.#observer?.connection.then(
      connection => connection.destroy(new Error('the replays have ended')),
      () => undefined,
    );
    this.#observer = null;
  }
}
