// Handles a replica's rejection of a request, whether the request ran on a dedicated connection or on a multiplexed
// one.

import type { ErrorFields } from '@understudy/wire';
import type { BackendConnection } from '../backend/connection.ts';
import type { SessionComponents } from '../frontend/session-components.ts';
import type { ClientRequest } from '../requests/client-request.ts';

/**
 * Redirects the request to the primary, and remembers what the error reveals: that the statement writes, or that
 * replicas reject the session's settings.
 */
export function rerouteAfterReplicaRefusal(
  { context, classifier, state }: SessionComponents,
  request: ClientRequest,
  from: BackendConnection,
  cause: ErrorFields,
): void {
  context.stats.countRetry(cause.code);
  request.primaryReason = `${from.member} refused it: ${cause.message}`;
  if (cause.code === '25006') {
    for (const text of request.texts) classifier.recordReadOnlyError(text);
    request.destination = 'primary';
    // Force reclassification before the retry, so that the request counts as a possible write.
    request.classifierGeneration = -1;
  }
  if (cause.code === '0A000' && cause.message.includes('hot standby'))
    state.settingsRejectedByReplicas = state.settings.current;
}
