import type { SqlClassifier } from '@understudy/core/sql';
import type { RouterFailure } from '../errors.ts';
import type { EvidenceWatch } from '../statements/evidence-watch.ts';
import type { ClientUnit } from '../units/client-unit.ts';
import type { SendContext } from '../units/send-unit.ts';
import type { UnitQueue } from '../units/unit-queue.ts';
import type { ClientStream } from './client-stream.ts';
import type { Flights } from './flights.ts';
import type { OwnAnswers } from './own-answers.ts';
import type { LastRoute } from './router-state.ts';
import type { SessionContext } from './session-context.ts';
import type { SessionServers } from './session-servers.ts';
import type { SessionState } from './session-state.ts';

/** Hears where each unit is sent, once for each time that it is. */
export type OnRoute = (unit: ClientUnit, route: LastRoute) => void;

/** What one client's session is made of; those who do its work share it. */
export interface SessionParts {
  readonly context: SessionContext;
  readonly database: string;
  readonly classifier: SqlClassifier;
  readonly evidence: EvidenceWatch;
  readonly sending: SendContext;
  readonly client: ClientStream;
  readonly state: SessionState;
  /** Units that no server has yet, in order. */
  readonly queue: UnitQueue;
  /** Units that a server works on. */
  readonly flights: Flights;
  readonly servers: SessionServers;
  readonly own: OwnAnswers;
  readonly noteRoute: OnRoute;
}

/** The session as those who do its work see it: whatever lets it go on ends in one of these calls. */
export interface SessionLoop {
  readonly ended: boolean;
  /** Decides anew about the head of the queue, from the state as it is now. */
  pump(): void;
  /** Writes to the client what there is for it; pauses the servers when it takes no more. */
  flushClient(): void;
  /** Ends the session with this error. */
  fail(failure: RouterFailure): void;
  end(): void;
}
