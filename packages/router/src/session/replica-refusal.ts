// Handles a replica's rejection of a request, whether the request ran on a dedicated connection or on a multiplexed
// one.

import { routeReason } from '@understudy/core/routing';
import type { ErrorFields } from '@understudy/wire';
import type { BackendConnection } from '../backend/connection.ts';
import type { SessionComponents } from '../frontend/session-components.ts';
import { type ClientRequest, classifyAsWrite } from '../requests/client-request.ts';
import type { AttemptOutcome } from '../requests/request-progress.ts';

const [POSITION_FIELD, ROUTINE_FIELD] = [0x50, 0x52];
/** The routines that report "cannot use serializable mode in a hot standby" (predicate.c, and guc.c for variable.c). */
const SERIALIZABLE_REFUSAL_ROUTINES: ReadonlySet<string> = new Set([
  'GetSerializableTransactionSnapshot',
  'call_enum_check_hook',
]);

/**
 * Returns true if the primary would give a read-only transaction the same error: for a missing portal, or for a write.
 * PreventCommandDuringRecovery (utility.c) has the same SQLSTATE, but rejects commands that the primary allows.
 * Extensions raise XX000 for bad input, and 53200 and 53400 concern a query's size, so a retry would meet them again.
 */
export const isErrorOfReadOnlyTransaction = ({ code, others }: ErrorFields): boolean =>
  ['34000', 'XX000', '53200', '53400'].includes(code) || others?.get(ROUTINE_FIELD) === 'PreventCommandIfReadOnly';

/**
 * Returns true if a server with the same catalog would reject the statement too: it has failed in parse analysis, or
 * its result type has changed. Hot standby refuses features with the same SQLSTATE.
 */
export const isFaultOfStatement = ({ code, others }: ErrorFields): boolean =>
  code === '0A000' && (others?.has(POSITION_FIELD) || others?.get(ROUTINE_FIELD) === 'RevalidateCachedQuery');

/**
 * Returns the outcome of the attempt, and remembers what the error reveals: that the statement writes, or that
 * replicas reject the session's settings.
 */
export function learnFromReplicaRefusal(
  { context, classifier, state }: SessionComponents<'context' | 'classifier' | 'state'>,
  request: ClientRequest,
  from: BackendConnection,
  cause: ErrorFields,
): AttemptOutcome {
  context.stats.countRetry(cause.code);

  if (cause.code === '25006') {
    for (const text of request.texts) classifier.recordReadOnlyError(text);
    classifyAsWrite(request);
  }
  if (cause.code === '0A000' && SERIALIZABLE_REFUSAL_ROUTINES.has(cause.others?.get(ROUTINE_FIELD) ?? ''))
    state.settings.recordRefusalByReplica();
  const code = isFaultOfStatement(cause) ? 'statement-refused' : 'replica-refused';
  return { kind: 'needs-primary', reason: routeReason(code, `${from.member}: ${cause.message}`) };
}
