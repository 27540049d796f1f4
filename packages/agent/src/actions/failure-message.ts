// Describes a failed action of an agent to the operator.

import { formatErrorWithDetail, type MemberId } from '@understudy/core/cluster';
import type { AgentAction } from '@understudy/core/failover';

const ACTIVITIES: Readonly<Record<AgentAction['kind'], string>> = {
  'change-store': 'Updating the state of the cluster',
  promise: 'Recording the change of the primary on disk',
  initdb: 'initdb',
  'start-isolated': 'Starting PostgreSQL',
  'start-primary': 'Starting PostgreSQL',
  isolate: 'Stopping the walreceiver',
  follow: 'Setting up streaming replication',
  promote: 'The promotion',
  'set-synchronous-names': 'Changing synchronous_standby_names',
  'begin-confirm': 'Opening the primary for writes',
  confirm: 'Opening the primary for writes',
  fence: 'Killing PostgreSQL',
  shutdown: 'Shutting down PostgreSQL',
  rejoin: 'The rewind or rebuild',
  'follow-source': 'Setting up streaming replication from the source cluster',
  'copy-source': 'Building the replica from a base backup of the source cluster',
  clone: 'Building the replica from a base backup',
  slots: 'Creating or dropping replication slots',
  'replace-logical-slots': 'Replacing the logical replication slots',
  'set-standby-slots': 'Changing synchronized_standby_slots',
  alarm: 'Raising an alarm',
  leave: 'Leaving the cluster',
};

export function describeFailedAction(kind: AgentAction['kind'], member: MemberId, error: Error): string {
  return `${ACTIVITIES[kind]} failed on ${member}, and will be retried: ${formatErrorWithDetail(error).replace(/\.$/, '')}.`;
}
