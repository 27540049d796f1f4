// Defines what a proxy worker shares with the other workers, and the messages that they exchange.

import type { RouterTable } from '@understudy/core/sql';
import type { PeerMessage } from '@understudy/router';
import { SharedCommitCounter } from '@understudy/router';
import type { BackendKey } from '@understudy/wire';
import type { AdminTableRows } from '../admin/tables.ts';
import { PerWorkerCounter } from './shared-counts.ts';

/** A request from one worker to others. */
export type PeerRequest =
  | { readonly kind: 'table'; readonly table: RouterTable }
  /** Asks for the number of clients of this role. */
  | { readonly kind: 'role'; readonly user: string }
  /**
   * Cancels the statement of the client with this key. The response is sent once the server has processed the cancel.
   */
  | { readonly kind: 'cancel'; readonly key: BackendKey };

export type PeerResponse =
  | { readonly kind: 'table'; readonly rows: readonly AdminTableRows[RouterTable][] }
  | { readonly kind: 'role'; readonly clients: number }
  | { readonly kind: 'cancel' };

/** A one-way message from one worker to all others. */
export type PeerNotification =
  | PeerMessage
  | { readonly kind: 'login-failed'; readonly address: string; readonly user: string };

/** Handles the messages that a worker receives from other workers. */
export interface PeerHandler {
  handleRequest(request: PeerRequest): Promise<PeerResponse> | PeerResponse;
  handleNotification(notification: PeerNotification): void;
}

/** A worker's link to the other workers of its proxy. They share the port, the client count and the commit counter. */
export interface WorkerContext {
  /** This worker's index, from 0 to `workerCount` - 1. */
  readonly slot: number;
  readonly slots: number;
  /** A bound socket to listen on, or null if the worker binds its own. */
  readonly listenFd: number | null;
  readonly commits: SharedArrayBuffer;
  /** The number of clients of each worker. */
  readonly clients: PerWorkerCounter;
  setPeerHandler(handler: PeerHandler): void;
  /** Sends a request to all other workers, or only to the one at `workerIndex`, and resolves with their responses. Workers that do not respond in time are omitted. */
  request(request: PeerRequest, slot?: number): Promise<readonly PeerResponse[]>;
  broadcast(notification: PeerNotification): void;
}

/** Returns the context for a proxy with a single worker, optionally with an inherited listening socket. */
export function singleWorkerContext(listenFd: number | null = null): WorkerContext {
  return {
    slot: 0,
    slots: 1,
    listenFd,
    commits: SharedCommitCounter.memory(),
    clients: new PerWorkerCounter(PerWorkerCounter.memory(1)),
    setPeerHandler: () => undefined,
    request: () => Promise.resolve([]),
    broadcast: () => undefined,
  };
}
