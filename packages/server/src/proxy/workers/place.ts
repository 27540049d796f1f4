// Defines what a proxy worker shares with the other workers, and the messages that they exchange.

import type { BackendKey } from '@understudy/wire';
import type { RouterTable } from '@understudy/core/sql';
import type { RouterNews } from '@understudy/router/session/session-context';
import type { TableFacts } from '../telling/admin-tables.ts';
import { SharedCommits } from '@understudy/router/freshness/shared-commits';
import { SharedCounts } from './shared-counts.ts';

/** A request from one worker to others. */
export type Question =
  | { readonly kind: 'table'; readonly table: RouterTable }
  /** Asks for the number of clients of this role. */
  | { readonly kind: 'role'; readonly user: string }
  /** Cancels the statement of the client with this key. The response is sent once the server has processed the cancel. */
  | { readonly kind: 'cancel'; readonly key: BackendKey };

export type Answer =
  | { readonly kind: 'table'; readonly facts: readonly TableFacts[RouterTable][] }
  | { readonly kind: 'role'; readonly clients: number }
  | { readonly kind: 'cancel' };

/** A one-way message from one worker to all others. */
export type News = RouterNews | { readonly kind: 'login-failed'; readonly address: string; readonly user: string };

/** Handles the messages that a worker receives from other workers. */
export interface Colleague {
  answer(question: Question): Promise<Answer> | Answer;
  hear(news: News): void;
}

/** A worker's link to the other workers of its proxy. They share the port, the client count and the commit counter. */
export interface Place {
  /** This worker's index, from 0 to `slots` - 1. */
  readonly slot: number;
  readonly slots: number;
  /** A bound socket to listen on, or null if the worker binds its own. */
  readonly listenFd: number | null;
  readonly commits: SharedArrayBuffer;
  /** The number of clients of each worker. */
  readonly clients: SharedCounts;
  join(colleague: Colleague): void;
  /** Sends a request to all other workers, or only to the one in `slot`, and resolves with their responses. Workers that do not respond in time are omitted. */
  ask(question: Question, slot?: number): Promise<readonly Answer[]>;
  tell(news: News): void;
}

/** Returns the context for a proxy with a single worker, optionally with an inherited listening socket. */
export function onlyPlace(listenFd: number | null = null): Place {
  return {
    slot: 0,
    slots: 1,
    listenFd,
    commits: SharedCommits.memory(),
    clients: new SharedCounts(SharedCounts.memory(1)),
    join: () => undefined,
    ask: () => Promise.resolve([]),
    tell: () => undefined,
  };
}
