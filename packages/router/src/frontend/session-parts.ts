// The interfaces through which the components of one session (dispatcher, sender, outcome handler, recovery) reach its
// state and its loop without depending on `Session`.

import type { SqlClassifier } from '@understudy/core/sql';
import type { CatalogCache } from '../catalog/catalog-cache.ts';
import type { RouterFailure } from '../errors.ts';
import type { ClientRequest } from '../requests/client-request.ts';
import type { RequestQueue } from '../requests/request-queue.ts';
import type { SendContext } from '../requests/send-request.ts';
import type { LastRoute } from '../state/router-settings.ts';
import type { SessionState } from '../state/session-state.ts';
import type { ClientStream } from './client-stream.ts';
import type { InFlightQueue } from './in-flight-queue.ts';
import type { LocalResponder } from './local-responder.ts';
import type { SessionBackends } from './session-backends.ts';
import type { SessionContext } from './session-context.ts';

/** Called each time a request is sent to a server, including retries. */
export type RouteListener = (request: ClientRequest, route: LastRoute) => void;

/** The objects that make up one client's session, shared by its components. */
export interface SessionParts {
  readonly context: SessionContext;
  readonly database: string;
  readonly classifier: SqlClassifier;
  readonly catalog: CatalogCache;
  readonly sendContext: SendContext;
  readonly client: ClientStream;
  readonly state: SessionState;
  /** Requests not yet sent to a backend, in order. */
  readonly queue: RequestQueue;
  /** Requests that a backend is working on. */
  readonly inFlight: InFlightQueue;
  readonly backends: SessionBackends;
  readonly responder: LocalResponder;
  readonly recordRoute: RouteListener;
}

/** The session as its components see it. Every event that lets it make progress ends in one of these calls. */
export interface SessionLoop {
  readonly ended: boolean;
  /** Serves the queue as far as the current state allows. */
  pump(): void;
  /** Flushes output to the client, and pauses the backends on backpressure. */
  flushClient(): void;
  /** Sends this error and ends the session. */
  fail(failure: RouterFailure): void;
  end(): void;
}
