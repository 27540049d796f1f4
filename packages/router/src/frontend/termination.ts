// Decides whether the termination of a backend ends the client that holds it. A signal for an idle pooled backend can
// take effect just after a checkout, and must not end the client that happened to get that backend.

import { performance } from 'node:perf_hooks';
import { readErrorFields } from '@understudy/wire';
import { classifyFatalError } from '../backend/close-reason.ts';
import type { BackendConnection } from '../backend/connection.ts';
import { MAX_READ_MS } from '../lanes/lane.ts';
import { describeRequest } from '../requests/description/describe-request.ts';
import type { InFlightRequest } from '../state/in-flight-request.ts';

/** An operator cannot aim at a read that usually ends within this time. */
const QUICK_READ_MS = 10;
/** The error fields for a position in the query and for a call stack. An idle backend's error has neither. */
const STATEMENT_FIELDS = [0x50, 0x57];

/**
 * Returns true if the FATAL error that has just arrived ends the holder's session, provided that the server is not
 * stopping. `running` is the first request in flight on the connection, and `hasState` says whether the session has a
 * transaction or session state there.
 */
export function isTerminationMeantForHolder(
  connection: BackendConnection,
  fatalError: Buffer,
  running: InFlightRequest | null,
  hasState: boolean,
): boolean {
  const scope = classifyFatalError(fatalError);
  if (scope === 'server') return false;
  // A reserved backend may time out while its client is busy on replicas.
  if (connection.wasBegunEarly && connection.isAwaitingFirstResponse) return scope !== 'session';
  if (running === null) return hasState;
  if (hasState && !connection.isAwaitingFirstResponse) return true;
  const { request, responseStarted, hasCompletedStatement, sentAtMs } = running;
  // A read on a lane is retried for just as long.
  if (responseStarted || hasCompletedStatement || performance.now() - sentAtMs >= MAX_READ_MS) return true;
  const isQuickRead =
    describeRequest(request).onlyReads &&
    request.texts.every(({ runStats }) => runStats.runCount > 0 && runStats.meanDurationMs < QUICK_READ_MS);
  const { others } = readErrorFields(fatalError);
  return !isQuickRead && (connection.isMidResponse || STATEMENT_FIELDS.some(field => others?.has(field)));
}
