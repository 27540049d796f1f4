// Knows a router's connections to the servers, whoever holds them, and closes those of a server that has lost its role.
// A holder needs no rule of its own for that: it sees an ordinary lost connection.

import { performance } from 'node:perf_hooks';
import { type ConnectionFacts, decideOnConnection } from '@understudy/core/continuity';
import type { Topology } from '@understudy/core/routing';
import { BackendConnection } from './connection.ts';

/** Unfinished work on a server that has lost its role gets this long, because the server may never answer. */
const GRACE_PERIOD_MS = 5_000;
/** Output from a server on the same machine arrives within this time, even under load. */
const MAX_LOCAL_DELIVERY_MS = 200;

/** The reason with which the registry closes a connection. */
export class FormerServerError extends Error {}

/**
 * A change of the primary takes each replica out of the topology for a moment, one after another. A read can therefore
 * lose one connection for each replica through no fault of its own, and such a loss does not use up its attempts.
 */
export class ReplicaWithdrawnError extends FormerServerError {}

/** A `BackendConnection`, or a replication client's pipe to the primary. */
type Registered = Pick<BackendConnection, 'member' | 'address' | 'term' | 'socket' | 'destroy'>;

/** Performs the decisions of `decideOnConnection`. */
export class ConnectionRegistry {
  readonly #roles = new Map<Registered, ConnectionFacts['role']>();
  /** The connections that stay open only for their unfinished work, each with the timer of its grace period. */
  readonly #finishing = new Map<Registered, NodeJS.Timeout | undefined>();
  #topology: Topology;
  /** The latest term with a writable primary, and since when the router has known that. */
  #writableSince = { term: 0, atMs: 0 };

  constructor(topology: Topology) {
    this.#topology = topology;
  }

  /** Keeps the connection until its socket closes. The server may have lost its role during the login already. */
  add<T extends Registered>(connection: T, role: ConnectionFacts['role']): T {
    if (connection.socket.destroyed) return connection;
    this.#roles.set(connection, role);
    connection.socket.once('close', () => {
      this.#roles.delete(connection);
      this.#stopFinishing(connection);
    });
    // By then, the caller has given the connection to a holder that notices its loss.
    setImmediate(() => this.#review(connection));
    return connection;
  }

  /** Includes the connections whose backend has yet to exit. */
  listBackends(): BackendConnection[] {
    return [...this.#roles.keys()].filter(connection => connection instanceof BackendConnection);
  }

  onTopology(topology: Topology): void {
    this.#topology = topology;
    if (topology.primary.kind === 'open' && topology.term !== this.#writableSince.term)
      this.#writableSince = { term: topology.term, atMs: performance.now() };
    // The former primary comes first, so that no read from a closed replica is retried there.
    for (const [connection, role] of this.#roles) if (role === 'primary') this.#review(connection);
    for (const [connection, role] of this.#roles) if (role !== 'primary') this.#review(connection);
  }

  /** Call this when nothing is in flight on a replica's connection, so that a transaction continues elsewhere. */
  onIdle(connection: BackendConnection): void {
    if (this.#finishing.has(connection)) this.#review(connection);
  }

  #review(connection: Registered): void {
    const role = this.#roles.get(connection);
    const backend = connection instanceof BackendConnection ? connection : null;
    if (role === undefined || backend?.isLost) return;
    const { member, address, term } = connection;
    const work = backend?.unfinishedWork ?? null;
    const decision = decideOnConnection({ member, address, role, term, work }, this.#topology);
    if (decision !== 'finish-soon') this.#stopFinishing(connection);
    if (decision === 'keep') return;
    const isPrimaryChanging = this.#topology.primary.kind !== 'open' || term < this.#topology.term;
    const Cause = role === 'replica' && isPrimaryChanging ? ReplicaWithdrawnError : FormerServerError;
    const cause = new Cause(describeChange(role, member));
    switch (decision) {
      case 'close':
        return connection.destroy(cause);
      case 'finish':
        return void this.#finishing.set(connection, undefined);
      case 'finish-soon':
        if (this.#finishing.get(connection) === undefined)
          this.#finishing.set(connection, setTimeout(() => connection.destroy(cause), GRACE_PERIOD_MS).unref());
        return;
      case 'await-transaction-id':
        return this.#awaitTransactionId(backend!, cause);
      default:
        decision satisfies never;
    }
  }

  #stopFinishing(connection: Registered): void {
    clearTimeout(this.#finishing.get(connection));
    this.#finishing.delete(connection);
  }

  /**
   * The backend sends the ID before it commits. So if no ID has arrived by the time the new primary accepts writes, the
   * new primary cannot have the commit.
   */
  #awaitTransactionId(connection: BackendConnection, cause: Error): void {
    const { isFormerLost, primary } = this.#topology;
    // No more data will come from a lost machine. The event loop first reads the data that has already arrived.
    if (isFormerLost && primary.kind === 'open' && !connection.closeReason.isOnSameMachine)
      setImmediate(() => setImmediate(() => connection.isLost || connection.destroy(cause)));
    const isServerObsolete = (): boolean =>
      this.#writableSince.term > connection.term &&
      performance.now() - this.#writableSince.atMs > MAX_LOCAL_DELIVERY_MS;
    connection.destroyAfterGracePeriod(cause, GRACE_PERIOD_MS, isServerObsolete);
  }
}

const describeChange = (role: ConnectionFacts['role'], member: string): string =>
  ({
    primary: 'the primary has changed',
    replica: `${member} is no longer a replica`,
    any: 'the server is no longer part of the cluster',
  })[role];
