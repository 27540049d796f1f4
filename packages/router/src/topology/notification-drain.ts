// Makes a draining primary deliver all notifications to the router's listeners. A backend that is shut down drops the
// notifications that it has not sent yet, so the router reports the drain as finished only after this delivery.
//
// Other routers and direct clients may commit until the shutdown, so the delivery is repeated after each such commit.
// `mayHaveMissedNotifications` later finds out whether one came too late.

import { setTimeout as sleep } from 'node:timers/promises';
import type { ReplayGate } from './replay-gate.ts';
import type { TopologyTracker } from './topology-tracker.ts';

const POLL_INTERVAL_MS = 5;
/** The number of polls for which an otherwise drained router waits for the transactions of others to end. */
const MAX_IDLE_POLLS = 40;

/**
 * Returns an ID below which every transaction has signalled its listeners, or no row if that is not certain. A backend
 * signals them after it has given up its ID and its snapshot, and before it clears `xact_start` (CommitTransaction in
 * xact.c).
 */
const SIGNALLED_XID_SQL = `SELECT pg_snapshot_xmax(pg_current_snapshot()) WHERE NOT EXISTS (
  SELECT FROM pg_stat_get_activity(NULL) WHERE backend_xid IS NOT NULL OR state = 'disabled'
    OR (xact_start IS NOT NULL AND backend_xmin IS NULL AND coalesce(state, '') NOT LIKE 'idle in%'))`;

export interface DrainingSession {
  readonly isBusyOnPrimary: boolean;
  readonly isListening: boolean;
  /** Receives the notifications of all transactions below `xid` (xid8, in decimal). Never rejects. */
  receiveNotifications(xid: string): Promise<void>;
}

/** Polls the primary during a drain, if any session listens. */
export class NotificationDrain {
  readonly #topologyTracker: TopologyTracker;
  readonly #replayGate: ReplayGate;
  readonly #sessions: Iterable<DrainingSession>;
  /** Null unless the primary is draining. `idlePolls` counts the polls since the router's own work has ended. */
  #drain: { readonly term: number; idlePolls: number; isFinished: boolean } | null = null;

  constructor(topologyTracker: TopologyTracker, replayGate: ReplayGate, sessions: Iterable<DrainingSession>) {
    this.#topologyTracker = topologyTracker;
    this.#replayGate = replayGate;
    this.#sessions = sessions;
  }

  /** True while the switchover should wait for a delivery. */
  get isPending(): boolean {
    return this.#drain?.isFinished === false && [...this.#sessions].some(({ isListening }) => isListening);
  }

  /** True if a transaction that takes an ID now may cause the listeners to be closed. */
  get isAwaitingShutdown(): boolean {
    return this.#drain !== null && this.#drain.idlePolls > 0;
  }

  onTopology(): void {
    const { term, primary } = this.#topologyTracker.topology;
    if (primary.kind !== 'draining') this.stop();
    else if (this.#drain?.term !== term) void this.#run(term);
  }

  stop(): void {
    this.#drain = null;
  }

  async #run(term: number): Promise<void> {
    const drain = { term, idlePolls: 0, isFinished: false };
    this.#drain = drain;
    try {
      for (; this.#drain === drain; await sleep(POLL_INTERVAL_MS, undefined, { ref: false })) {
        const sessions = [...this.#sessions];
        if (!sessions.some(({ isListening }) => isListening)) continue;
        const isIdle = !sessions.some(({ isBusyOnPrimary }) => isBusyOnPrimary);
        if (isIdle) drain.idlePolls += 1;
        // The gate keeps its connection only for those that have joined.
        this.#replayGate.join(drain, { term, startedAtMs: this.#topologyTracker.topology.startedAtMs ?? null });
        const xid = (await this.#replayGate.query(term, SIGNALLED_XID_SQL))[0]?.[0];
        if (this.#drain !== drain) return;
        if (xid) await Promise.all(sessions.map(session => session.receiveNotifications(xid)));
        drain.isFinished ||= (isIdle && Boolean(xid)) || drain.idlePolls >= MAX_IDLE_POLLS;
      }
    } catch {
      // The primary is shutting down or unreachable. A listener that lacks its last delivery will be closed.
      drain.isFinished = true;
    } finally {
      this.#replayGate.leave(drain);
    }
  }
}
