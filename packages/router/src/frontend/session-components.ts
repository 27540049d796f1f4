// The interfaces through which the parts of a session (the dispatcher, the request sender, the outcome handler and
// continuity) reach the session's state and main loop without depending on `Session`.

import { type RouteReason } from '@understudy/core/routing';
import type { SqlClassifier } from '@understudy/sql';
import type { BackendConnection } from '../backend/connection.ts';
import { type DequeView } from '../backend/deque.ts';
import type { CatalogCache } from '../catalog/catalog-cache.ts';
import type { RouterFailure } from '../errors.ts';
import type { ClientRequest } from '../requests/client-request.ts';
import type { RequestQueue } from '../requests/request-queue.ts';
import type { SendContext } from '../requests/send-request.ts';
import type { SessionState } from '../state/session-state.ts';
import type { ClientStream } from './client-stream.ts';
import { type ClientActivity } from './client-timeouts.ts';
import type { CommitSafety } from './commit-safety.ts';
import { EarlyBegin } from './early-begin.ts';
import type { InFlightQueue } from './in-flight-queue.ts';
import type { LocalResponder } from './local-responder.ts';
import type { SessionReadCounter } from './read-counter.ts';
import type { SessionBackends } from './session-backends.ts';
import type { SessionContext } from './session-context.ts';
import type { SnapshotProtection } from './snapshot-protection.ts';

/** The objects that make up one client's session. */
export interface AllComponents {
  readonly context: SessionContext;
  readonly database: string;
  readonly classifier: SqlClassifier;
  readonly catalog: CatalogCache;
  readonly sendContext: SendContext;
  readonly client: ClientStream;
  readonly state: SessionState;
  /** Requests not yet sent to a backend, in order. */
  readonly queue: DequeView<RequestQueue>;
  /** Requests that a backend is working on. */
  readonly inFlight: DequeView<InFlightQueue>;
  readonly backends: Readonly<SessionBackends>;
  readonly responder: LocalResponder;
  readonly readCounter: SessionReadCounter;
  readonly snapshots: SnapshotProtection;
  readonly earlyBegin: EarlyBegin;
  readonly commitSafety: Readonly<CommitSafety>;
  /** A connection is given if the request is about to be written to it. */
  readonly recordRoute: (request: ClientRequest, member: string, reason: RouteReason, on?: BackendConnection) => void;
}

/** The objects that one part of a session needs. Each part names its own, and cannot reach the others. */
export type SessionComponents<Name extends keyof AllComponents> = Pick<AllComponents, Name>;

/**
 * The session's main loop, as seen by the session's components. They call the loop after every event that may let the
 * session make progress.
 */
export interface SessionLoop {
  readonly ended: boolean;
  readonly activity: ClientActivity;
  /** Dispatches queued requests until the queue is empty or the first request must wait. */
  processQueue(): void;
  /** Flushes output to the client, and pauses the backends on backpressure. */
  flushClient(): void;
  /** Processes the queue and flushes the output, after a wait has ended. */
  resume(): void;
  /** See `RequestReader.endFlushedPart`. */
  endOpenPart(): boolean;
  /** Ends the session's statements, sends this FATAL error, and ends the session. */
  fail(failure: RouterFailure): void;
  end(): void;
}
