// Tells whether the agent of a new primary has advanced the sequences of a database, and asks it to do first those that
// clients wait for. A request travels as an advisory lock on the primary, and its answer in the agent's report.

import { SEQUENCE_REQUEST_LOCK_CLASS } from '@understudy/core/cluster';
import type { BackendConnection } from '../backend/connection.ts';
import type { ConnectionRegistry } from '../backend/connection-registry.ts';
import { quoteAsciiLiteral } from '../backend/settings-set.ts';
import type { RouterOptions } from '../options.ts';
import { connectAsRouterRole } from '../pool/internal-connection.ts';
import type { TopologyTracker } from './topology-tracker.ts';

/** A held request is dispatched again this often, because a loaded catalog may show that it only reads. */
const REVIEW_INTERVAL_MS = 20;
/** The delay before the next attempt to reach the primary. */
const RETRY_DELAY_MS = 200;

/** A database that a session waits for. Its OID is not shared among sessions, because a name can be used again. */
export interface AwaitedDatabase {
  readonly name: string;
  /** Null if there is no such database, and undefined until the primary has answered. */
  oid?: string | null;
  /** The connection on which the database was asked for. */
  channel?: Channel;
}

interface Channel {
  readonly term: number;
  readonly connection: Promise<BackendConnection>;
  /** How often the connection has taken the lock of each OID. */
  readonly lockCounts: Map<string, number>;
}

export class SequenceGate {
  readonly #topologyTracker: Readonly<TopologyTracker>;
  readonly #options: RouterOptions;
  readonly #connections: ConnectionRegistry;
  #channel: Channel | null = null;
  #ready: ReadonlySet<string> = new Set();
  #change: { readonly promise: Promise<void>; readonly resolve: () => void } | null = null;

  constructor(topologyTracker: Readonly<TopologyTracker>, options: RouterOptions, connections: ConnectionRegistry) {
    this.#topologyTracker = topologyTracker;
    this.#options = options;
    this.#connections = connections;
    this.onTopology();
  }

  /** Returns true if clients may write to the database. If not, asks for it. Call this only during an advance. */
  admits(database: AwaitedDatabase): boolean {
    const { oid } = database;
    if (oid === null || (oid !== undefined && this.#ready.has(oid))) return true;
    const channel = this.#channel ?? this.#openChannel();
    // An agent that has started again does not know the requests that its predecessor answered.
    if (channel !== null && (database.channel !== channel || (oid !== undefined && !channel.lockCounts.has(oid))))
      this.#request(database, channel).catch(() => this.#closeChannelLater(channel));
    return false;
  }

  /** Resolves at the next topology or answer, or after a short time. */
  waitForChange(): Promise<void> {
    if (this.#change === null) {
      let resolve = (): void => undefined;
      const promise = new Promise<void>(done => (resolve = done));
      this.#change = { promise, resolve };
      const timer = setTimeout(() => this.#notify(), REVIEW_INTERVAL_MS);
      void promise.then(() => clearTimeout(timer));
    }
    return this.#change.promise;
  }

  onTopology(): void {
    const { sequenceAdvance, term } = this.#topologyTracker.topology;
    this.#ready = new Set(sequenceAdvance?.readyDatabases);
    if (sequenceAdvance === undefined || this.#channel?.term !== term) this.stop();
    else this.#withdrawAnsweredRequests(this.#channel);
    this.#notify();
  }

  /** Closes the connection, which withdraws all requests. */
  stop(): void {
    this.#channel?.connection.then(
      connection => connection.destroy(new Error('no request waits for sequences any more')),
      () => undefined,
    );
    this.#channel = null;
  }

  #openChannel(): Channel | null {
    const { primary, term } = this.#topologyTracker.topology;
    if (primary.kind === 'absent') return null;
    const connection = connectAsRouterRole(primary.server, this.#options).then(opened =>
      this.#connections.add(opened, 'any'),
    );
    return (this.#channel = { term, connection, lockCounts: new Map() });
  }

  #closeChannelLater(channel: Channel): void {
    setTimeout(() => this.#channel === channel && this.stop(), RETRY_DELAY_MS).unref();
  }

  async #request(database: AwaitedDatabase, channel: Channel): Promise<void> {
    database.channel = channel;
    delete database.oid;
    const sql = `SELECT oid, pg_try_advisory_lock_shared(${SEQUENCE_REQUEST_LOCK_CLASS}, oid::int4) FROM pg_database
      WHERE datname = ${quoteAsciiLiteral(database.name)}::name`;
    const oid = (await (await channel.connection).query(sql))[0]?.[0] ?? null;
    if (database.channel === channel) database.oid = oid;
    if (oid !== null) channel.lockCounts.set(oid, (channel.lockCounts.get(oid) ?? 0) + 1);
    this.#notify();
  }

  /** The server's lock table is small, and shared with the clients. */
  #withdrawAnsweredRequests(channel: Channel): void {
    const answered = [...channel.lockCounts].filter(([oid]) => this.#ready.has(oid));
    if (answered.length === 0) return;
    for (const [oid] of answered) channel.lockCounts.delete(oid);
    const locks = answered.flatMap(([oid, count]) => Array<string>(count).fill(oid));
    const sql = `SELECT count(pg_advisory_unlock_shared(${SEQUENCE_REQUEST_LOCK_CLASS}, oid::int4))
      FROM unnest('{${locks.join()}}'::oid[]) oid`;
    channel.connection.then(connection => connection.query(sql)).catch(() => this.#closeChannelLater(channel));
  }

  #notify(): void {
    this.#change?.resolve();
    this.#change = null;
  }
}
