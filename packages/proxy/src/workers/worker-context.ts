// Defines what a proxy worker shares with the other workers, and the messages that they exchange.

import type { ClientSignal, RouterNotification, RouterPeerMessage } from '@understudy/router';
import { type RouterWorker, SharedCommitCounter } from '@understudy/router';
import type { BackendCancelKey } from '@understudy/wire';
import type { ClientsRequest, ClientsResponse } from '../activity/sources.ts';
import type { AdminRowByTable, WorkerTableName } from '../admin/tables.ts';
import type { RoleFact } from '../auth/seen-roles.ts';
import type { PeerRequest } from '../peers/peer-protocol.ts';
import { PerWorkerCounter } from './shared-counts.ts';

/** A request from one worker to others. */
export type WorkerPeerRequest =
  | { readonly kind: 'notification'; readonly notification: RouterNotification }
  | { readonly kind: 'table'; readonly table: WorkerTableName }
  | { readonly kind: 'clients'; readonly request: ClientsRequest }
  /** Asks how many clients are logged in as this PostgreSQL role. */
  | { readonly kind: 'role'; readonly user: string }
  /**
   * Cancels the statement of the client with this key. The response is sent once the server has processed the cancel.
   */
  | { readonly kind: 'cancel'; readonly key: BackendCancelKey }
  | { readonly kind: 'signal'; readonly processId: number; readonly signal: ClientSignal | null }
  /** Passes a request on to the stopping proxies that have connected to the worker. */
  | { readonly kind: 'stopping-peers'; readonly request: PeerRequest };

export type WorkerPeerResponse =
  | { readonly kind: 'notification'; readonly clients: number }
  | { readonly kind: 'signal' | 'cancel' | 'stopping-peers'; readonly user: string | null }
  | { readonly kind: 'table'; readonly rows: readonly AdminRowByTable[WorkerTableName][] }
  | { readonly kind: 'clients'; readonly response: ClientsResponse | null }
  | { readonly kind: 'role'; readonly clients: number };

/** A one-way message from one worker to all others. */
export type WorkerPeerNotification =
  | RouterPeerMessage
  /** The router has reached `maxClients`. */
  | { readonly kind: 'full' }
  | { readonly kind: 'role-seen'; readonly fact: RoleFact }
  | { readonly kind: 'login-failed'; readonly address: string; readonly user: string };

/** Handles the messages that a worker receives from other workers. */
export interface PeerMessageHandler {
  handleRequest(request: WorkerPeerRequest): Promise<WorkerPeerResponse> | WorkerPeerResponse;
  handleNotification(notification: WorkerPeerNotification): void;
}

/**
 * A worker's link to the other workers of its proxy. All workers share the port, the client count and the commit
 * counter.
 */
export interface WorkerContext extends RouterWorker {
  /** This worker's index, from 0 to `workerCount` - 1. */
  readonly workerIndex: number;
  readonly workerCount: number;
  /** A bound socket to listen on, or null if the worker binds its own. */
  readonly listenFd: number | null;
  /** The number of clients of each worker. */
  readonly clientCounts: PerWorkerCounter;
  setPeerHandler(handler: PeerMessageHandler): void;
  /**
   * Sends a request to all other workers, or only to the one at `workerIndex`, and resolves with their responses.
   * Workers that do not respond in time are omitted.
   */
  request(request: WorkerPeerRequest, workerIndex?: number): Promise<readonly WorkerPeerResponse[]>;
  broadcast(notification: WorkerPeerNotification): void;
}

/** Returns the context for a proxy with a single worker, optionally with an inherited listening socket. */
export function createSingleWorkerContext(listenFd: number | null = null): WorkerContext {
  return {
    workerIndex: 0,
    workerCount: 1,
    listenFd,
    commitCounterMemory: SharedCommitCounter.allocateMemory(),
    clientCounts: new PerWorkerCounter(PerWorkerCounter.allocateMemory(1)),
    sharedProbes: null,
    sharedReplays: null,
    setPeerHandler: () => undefined,
    request: () => Promise.resolve([]),
    broadcast: () => undefined,
  };
}
