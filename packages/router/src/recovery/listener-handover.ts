// Moves a session's LISTEN to the next primary in a switchover. `NotificationDrain` has the old primary deliver its
// notifications, and the replay gate holds back the router's writes until the session listens again.

import { performance } from 'node:perf_hooks';
import { mayHaveMissedNotifications } from '@understudy/core/recovery';
import { applySettings } from '../backend/apply-settings.ts';
import { classifyFatalError } from '../backend/close-reason.ts';
import type { BackendConnection } from '../backend/connection.ts';
import { quoteAsciiIdentifier } from '../backend/settings-set.ts';
import type { SessionComponents } from '../frontend/session-components.ts';

type Components = SessionComponents<'context' | 'state' | 'backends'>;

const XMAX_SQL = 'SELECT pg_catalog.pg_snapshot_xmax(pg_catalog.pg_current_snapshot())';

/** Hands over the LISTEN of one session. */
export class ListenerHandover {
  readonly #components: Components;
  /** The connection has delivered the notifications of all transactions below `belowXid`. Null outside a switchover. */
  #delivered: { readonly connection: BackendConnection; readonly belowXid: string } | null = null;

  constructor(components: Components) {
    this.#components = components;
  }

  /** True if the listening connection was drained and has ended in an orderly shutdown. */
  get isPossible(): boolean {
    const fatalError = this.#delivered?.connection.closeReason.fatalError;
    return fatalError ? classifyFatalError(fatalError) === 'session-or-server' : false;
  }

  /** See `DrainingSession.receiveNotifications`. Call this only while the session has no work on the primary. */
  async receiveNotifications(belowXid: string): Promise<void> {
    const { context, backends } = this.#components;
    const { primary: connection } = backends;
    if (connection === null || !connection.isIdle || this.#delivered?.belowXid === belowXid) return;
    try {
      // A backend that has been signalled sends its notifications before the next ReadyForQuery.
      await connection.query('');
    } catch {
      return;
    }
    const { primary, startedAtMs = null } = context.topologyTracker.topology;
    if (backends.hasEnded || primary.kind === 'open') return;
    this.#delivered = { connection, belowXid };
    context.replayGate.join(this, { term: connection.term, startedAtMs });
  }

  /** Forgets the delivery if the switchover was called off. */
  onTopology(): void {
    const isOpen = this.#components.context.topologyTracker.topology.primary.kind === 'open';
    if (isOpen && this.#delivered?.connection.isLost === false) this.end();
  }

  /**
   * Listens on the next primary, and resolves to true if no notification was missed. Resolves to false if there is no
   * primary by `deadlineAtMs` (monotonic clock). Call this only if {@link isPossible}, and {@link end} afterwards.
   */
  async listenOnNextPrimary(deadlineAtMs: number): Promise<boolean> {
    const { context, state, backends } = this.#components;
    const { topologyTracker } = context;
    const delivered = this.#delivered;
    while (topologyTracker.topology.primary.kind !== 'open' && !backends.hasEnded && performance.now() < deadlineAtMs)
      await topologyTracker.waitForNextTopology(deadlineAtMs - performance.now()).finished;
    const { topology } = topologyTracker;
    if (delivered === null || topology.primary.kind !== 'open' || backends.hasEnded) return false;
    try {
      // A pinned session cannot replace a connection that has another client's leftovers.
      backends.requireNewConnection('primary');
      const connection = await backends.acquire(topology.primary.server, 'primary', topology.term);
      // Notifications are sent in the session's client_encoding.
      await applySettings(connection, state.settings.current);
      await connection.query([...state.pins.channels].map(name => `LISTEN ${quoteAsciiIdentifier(name)}`).join(';'));
      const xmax = (await connection.query(XMAX_SQL))[0]?.[0];
      const move = { lostTerm: delivered.connection.term, deliveredBelowXid: delivered.belowXid, topology };
      return typeof xmax === 'string' && !mayHaveMissedNotifications({ ...move, xmax });
    } catch {
      return false;
    }
  }

  /** Ends the handover, so that the router's writes no longer wait for it. */
  end(): void {
    this.#delivered = null;
    this.#components.context.replayGate.leave(this);
  }
}
