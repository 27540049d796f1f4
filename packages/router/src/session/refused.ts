import type { ErrorFields } from '@understudy/wire';
import type { ServerConnection } from '../servers/server-connection.ts';
import type { ClientUnit } from '../units/client-unit.ts';
import type { SessionParts } from './session-parts.ts';

/** A replica has refused a unit that the primary may take: notes why, and what is to be learned of it. */
export function noteRefusal(
  { context, classifier, state }: SessionParts,
  unit: ClientUnit,
  from: ServerConnection,
  cause: ErrorFields,
): void {
  context.stats.countRetry(cause.code);
  unit.primaryBecause = `${from.member} refused it: ${cause.message}`;
  if (cause.code === '25006') {
    for (const text of unit.texts) classifier.learnRefusedReadOnly(text);
    unit.demand = 'primary';
    // It is judged anew before it is sent again: as what may write.
    unit.generation = -1;
  }
  if (cause.code === '0A000' && cause.message.includes('hot standby')) state.refusedByReplicas = state.settings.current;
}
