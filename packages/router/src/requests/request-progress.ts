// The router's own record of a request: how much of it was sent, how long it has waited, and what its attempts showed.

import type { ReadBarrier, ReadWait, RouteReason } from '@understudy/core/routing';
import type { Statement } from '@understudy/core/sql';
import type { ClientPreparedStatement } from '../backend/prepared-statements.ts';

/** Counters, times and findings that the decisions about a request take as input. They outlast its changes of state. */
export interface RequestProgress extends ReadWait {
  /** Number of messages already sent to a backend. */
  sentMessageCount: number;
  /** Bytes of this request that count toward the size of the session's queue. */
  queuedBytes: number;
  /**
   * Number of times that the request was sent to a server. If one server failure causes several lost attempts, they
   * count as one.
   */
  attempts: number;
  /** Number of failed attempts to get a connection for the request. */
  connectFailures: number;
  /** Why the request must go to the primary from now on. Null if a replica is still allowed. */
  primaryReason: RouteReason | null;
  /**
   * The request must not use a lane (a connection that multiplexes the reads of many sessions). Set after an attempt to
   * use a lane did not succeed.
   */
  needsDedicatedConnection: boolean;
  /** Number of groups of identical reads that the request has entered; see `SharedReads`. */
  sharedReadGroupCount: number;
  /**
   * The request ran while the catalog cache was stale, so its classification is unreliable and it may have had any
   * effect.
   */
  usedStaleCatalog: boolean;
  /** The session has temporary objects, but the request is a read that cannot observe them or any other pin. */
  avoidsTemporaryObjects: boolean;
  /**
   * The read barrier, which defines the commits that a read must see. Null until the request is first routed as a read.
   */
  barrier: ReadBarrier | null;
  /**
   * The length of `messages` when `barrier` was last reset. A request that is sent in parts uses it to detect new
   * messages, which need a new barrier.
   */
  barrierMessageCount: number;
  /** When the request began to wait for a primary. 0 if it is not waiting. */
  primaryWaitStartMs: number;
  /** The request has already waited once for the catalog, and does not wait again. */
  hasWaitedForCatalog: boolean;
  /**
   * The request is DDL, and has already waited once while the router protected the reads running on replicas. The
   * router protects those reads by taking their locks on the primary.
   */
  hasWaitedForReplicaReads: boolean;
  /**
   * Given one of the request's statements, returns the SQL commands that the router itself runs right after that
   * statement. Null if the request needs no such commands.
   */
  internalCommands: ((statement: Statement) => readonly string[]) | null;
  /** The request was sent inside a transaction, where a failed statement cannot be retried. */
  inTransaction: boolean;
  /**
   * The backend must parse the SQL texts even if it already has them prepared, because their meaning may have just
   * changed.
   */
  mustReparse: boolean;
  /**
   * On the backend that received the request, one of the statements has result columns that differ from those described
   * to the client.
   */
  resultTypeChanged: boolean;
  /**
   * The first prepared statement that can no longer run as described to the client, with its error. Determined just
   * before the request is sent.
   */
  invalidStatement: {
    readonly statement: ClientPreparedStatement;
    readonly error: Buffer;
    readonly connection: object;
  } | null;
}

export function createRequestProgress(): RequestProgress {
  return {
    sentMessageCount: 0,
    queuedBytes: 0,
    attempts: 0,
    connectFailures: 0,
    primaryReason: null,
    needsDedicatedConnection: false,
    sharedReadGroupCount: 0,
    usedStaleCatalog: false,
    avoidsTemporaryObjects: false,
    barrier: null,
    barrierMessageCount: 0,
    replicaWaitStartMs: 0,
    awaitedProbeId: null,
    probeWaitMs: 0,
    primaryWaitStartMs: 0,
    hasWaitedForCatalog: false,
    hasWaitedForReplicaReads: false,
    internalCommands: null,
    inTransaction: false,
    mustReparse: false,
    resultTypeChanged: false,
    invalidStatement: null,
  };
}
