// Tells a client that reads statistics of statements, tables or indexes that most of its application's reads are
// not in there.

import { encodeNoticeResponse } from '@understudy/wire';
import { type BackendConnection } from '../backend/connection.ts';
import type { SessionComponents } from '../frontend/session-components.ts';
import type { ClientRequest } from '../requests/client-request.ts';

/** Sends the notice if the request, which reads the statistics, is about to go to the primary for the first time. */
export function noticeStatisticsOfOneServer(
  { context, client, state, inFlight }: SessionComponents<'context' | 'client' | 'state' | 'inFlight'>,
  { progress, statements }: ClientRequest,
  { member, role }: BackendConnection,
): void {
  // A notice in the middle of an earlier response would be attributed to that request.
  if (role !== 'primary' || progress.attempts > 0 || inFlight.size > 0) return;
  const minimumLevel = state.settings.getEffectiveValue('client_min_messages');
  if (context.topologyTracker.topology.replicas.length === 0 || minimumLevel === 'warning' || minimumLevel === 'error')
    return;
  const [subject, command] = statements.some(({ facts }) => facts.has('reads-statement-statistics'))
    ? ['pg_stat_statements shows', 'statements']
    : ['the scans of tables and indexes are those of', 'indexes'];
  client.add(
    encodeNoticeResponse({
      severity: 'NOTICE',
      code: '00000',
      message: `${subject} only the primary, ${member}, and not the reads that the replicas have run`,
      hint: `\`understudy activity ${command}\` adds up the statistics of all members.`,
    }),
  );
}
