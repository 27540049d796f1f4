// The catalog of alarms: conditions that Understudy cannot resolve by itself, or that an operator should know about.

import type { AgentDecision } from './action.ts';
import { createDecision } from './view-queries.ts';

/** The text of an alarm: the problem, and what the operator should do about it. */
export interface AlarmText {
  readonly sentence: string;
  readonly remedy: string;
}

export type AlarmCode =
  | 'foreign-data'
  | 'several-data-directories'
  | 'creation-waits'
  | 'initial-data-missing'
  | 'primary-away'
  | 'election-waits'
  | 'needs-accept-data-loss'
  | 'election-needs-members'
  | 'only-nofailover-holds-data'
  | 'primary-failing'
  | 'primary-disk-full'
  | 'replica-failing'
  | 'replica-disk-full'
  | 'primary-cannot-start'
  | 'primary-data-missing'
  | 'repair-failed'
  | 'replica-cannot-start'
  | 'primary-leaving'
  | 'writes-blocked'
  | 'source-unreachable'
  | 'source-unfit'
  | 'source-silent'
  | 'standby-leader-missing'
  | 'data-unreadable'
  | 'store-unheard'
  | 'archive-failing'
  | 'archive-refused'
  | 'archive-unrestorable'
  | 'catalog-unreadable'
  | ServerProblemAlarmCode;

/** Alarms for problems that an agent finds on its own server. None of them triggers a failover. */
export type ServerProblemAlarmCode =
  | 'login-refused'
  | 'own-objects-lost'
  | 'replica-damaged'
  | 'primary-damaged'
  | 'tablespace-shared'
  | 'collation-changed'
  | 'settings-differ'
  | 'access-differs'
  | 'vacuum-held-back'
  | 'slot-invalidated'
  | 'slot-handover-impossible'
  | 'subscription-unprotected';

/** The text of every alarm. An alarm stays active for as long as `decideNextActions` keeps returning it. */
export const ALARMS: Readonly<Record<AlarmCode, AlarmText>> = {
  'foreign-data': {
    sentence: 'The data directory belongs to another cluster (its system identifier differs), so it is not touched.',
    remedy:
      'First check which of the two has the data that you need. If the primary has it, give this member an empty data directory, and it gets a copy. If this directory has it, keep it, stop the applications, and build a cluster around it with `understudy adopt`.',
  },
  'several-data-directories': {
    sentence: 'The cluster is new, but more than one member already has data.',
    remedy: 'Keep the data directory of the member that should become the primary, and move the others away.',
  },
  'creation-waits': {
    sentence: 'The cluster is not created until all its members have reported, because a missing member may have data.',
    remedy:
      'Start the other members. If the cluster existed before and etcd has lost it, run `understudy machine recover` on a machine that has data.',
  },
  'initial-data-missing': {
    sentence:
      'The cluster is to start with existing data, but no member that reports has it. No empty database is created instead.',
    remedy:
      'Start the member that has the data, or put its data directory back. Otherwise restore or copy the data again.',
  },
  'primary-away': {
    sentence: 'The primary does not respond, and no other member is known to have every acknowledged commit.',
    remedy: 'If its machine is down, start it. The cluster continues when the primary is back.',
  },
  'election-waits': {
    sentence: 'An election is waiting for members that may have the newest commits.',
    remedy: 'No action is needed: the election continues when they answer.',
  },
  'needs-accept-data-loss': {
    sentence: 'The primary is gone, and no other member is known to have every acknowledged commit.',
    remedy: 'Bring the primary back, or run `understudy failover --accept-data-loss`.',
  },
  'election-needs-members': {
    sentence:
      'An election has started, but too few members have answered to be sure that they have every acknowledged commit.',
    remedy: 'Bring back the missing members, or run `understudy failover --accept-data-loss`.',
  },
  'only-nofailover-holds-data': {
    sentence: 'The newest data is on a member that is marked nofailover, so there is no new primary.',
    remedy:
      'Remove nofailover from that member, bring back another member, or run `understudy failover --accept-data-loss`.',
  },
  'primary-failing': {
    sentence: 'The disk of the primary cannot be written to, and no other member can take over now.',
    remedy: 'Check the disk, add a replica on another disk, or run `understudy switchover`.',
  },
  'primary-disk-full': {
    sentence:
      'The disk of the primary is full, and no other member can take over now. Reads go on, and writes that need space fail.',
    remedy: 'Free some space. Writes then continue automatically.',
  },
  'replica-failing': {
    sentence: 'The disk of a replica cannot be written to.',
    remedy: 'Check the disk, or remove the member.',
  },
  'replica-disk-full': {
    sentence: 'The disk of a replica is full.',
    remedy: 'Free some space, or remove the member.',
  },
  'primary-cannot-start': {
    sentence: 'PostgreSQL on the primary does not start, and no other member can take over.',
    remedy: 'Read its log, bring back another member, or run `understudy failover --accept-data-loss`.',
  },
  'primary-data-missing': {
    sentence: 'The data directory of the primary is gone, and no other member can take over.',
    remedy: 'Restore it from a backup, or run `understudy failover --accept-data-loss`.',
  },
  'repair-failed': {
    sentence: 'Repairing this replica has failed several times.',
    remedy:
      'Read its log. If the replica cannot be repaired, remove it and add a new one. Until then the repair is retried from time to time.',
  },
  'replica-cannot-start': {
    sentence: 'PostgreSQL on a replica does not start, and there is no primary to copy from.',
    remedy: 'Read its log, and bring back the primary.',
  },
  'primary-leaving': {
    sentence: 'The member to remove is the primary.',
    remedy: 'Run `understudy switchover` first.',
  },
  'writes-blocked': {
    sentence: 'No replica can acknowledge commits, so writes wait (whenAlone: block).',
    remedy: 'Bring back a replica, add one, or set whenAlone to continue.',
  },
  'source-unreachable': {
    sentence: 'This standby cluster cannot reach its source. It still serves reads from the data that it has.',
    remedy:
      'If the source is lost, make sure that it stays off, and run `understudy promote`. Otherwise check the network between the two clusters. The connection is retried automatically.',
  },
  'source-unfit': {
    sentence: 'A server of the source answers, but cannot be followed. The event says why.',
    remedy: 'Solve the problem that it names. The connection is retried automatically. Nothing was touched.',
  },
  'source-silent': {
    sentence: 'The source answers and has the WAL, but does not send it to the standby leader.',
    remedy: 'Read the log of PostgreSQL on the standby leader. The messages of its walreceiver give the cause.',
  },
  'standby-leader-missing': {
    sentence:
      'The standby leader is gone, and no other member can take over. The standby cluster no longer follows its source.',
    remedy: 'Bring back a member. No data is lost.',
  },
  'store-unheard': {
    sentence:
      'This member cannot reach etcd, so it cannot take part in a failover. The primary keeps working while its replicas acknowledge commits.',
    remedy:
      'Make sure that most etcd nodes are running and can be reached from this machine. The connection is retried automatically.',
  },
  'archive-failing': {
    sentence: 'WAL cannot be archived, so you cannot go back to recent moments.',
    remedy: 'Repair the storage of the archive. The servers keep their WAL for it, up to max_slot_wal_keep_size.',
  },
  'archive-unrestorable': {
    sentence: 'WAL is archived, but the present state of the cluster may not be restorable from the archive.',
    remedy:
      'A missing or failed base backup is retried every minute, and a failed test restore every hour. If the alarm stays, solve the problem that the message names.',
  },
  'archive-refused': {
    sentence:
      'The archive is not the past of this cluster, so nothing is written to it. This happens to a copy of a cluster, and to data that was put back from a snapshot.',
    remedy:
      'Give this cluster an archive of its own, with a new location in --backups-to or `backups.to`, or `none` for no archive. The data in the old archive stays available to `understudy up --from`.',
  },
  'catalog-unreadable': {
    sentence:
      'A router cannot read the catalog of a database. All statements in that database run on the primary, and settings that its functions change may be lost.',
    remedy:
      '`understudy events` names the database and the cause. The router needs a connection to the database, and SELECT on the tables of pg_catalog.',
  },
  'login-refused': {
    sentence:
      'PostgreSQL is running, but rejects the login of its agent. The agent can neither monitor nor change the server.',
    remedy: 'Undo the change that the message names. Understudy then restores its own roles automatically.',
  },
  'data-unreadable': {
    sentence: "The control file of a stopped server cannot be read. The member's data is left as it is.",
    remedy: 'When another member is the primary, run `understudy replica rebuild MEMBER` to copy the data again.',
  },
  'replica-damaged': {
    sentence: 'Data on a replica is damaged. The replica gets no reads, and is copied again from the primary.',
    remedy: 'No action is needed. If it happens again, its disk or memory is failing.',
  },
  'primary-damaged': {
    sentence: 'Data on the primary is damaged. There is no automatic action, because it could lose more data.',
    remedy: 'If the replicas are undamaged, run `understudy switchover`. The old primary is then copied again.',
  },
  'tablespace-shared': {
    sentence: 'A replica has written to the files of another member. It is copied again.',
    remedy: 'No action is needed.',
  },
  'collation-changed': {
    sentence:
      'Text is sorted differently on this machine, so indexes on text may miss rows. A replica gets no reads until this is solved, unless the primary has the same problem.',
    remedy:
      'Install the same release of the operating system on all machines. If this is the primary, rebuild the indexes (REINDEX DATABASE name), then run ALTER DATABASE name REFRESH COLLATION VERSION.',
  },
  'settings-differ': {
    sentence: 'This replica would answer some queries differently from the primary, so it gets no reads.',
    remedy:
      '`understudy config diff` shows the values. `understudy config set NAME VALUE` gives all members the same one; a few settings then need `understudy restart`.',
  },
  'access-differs': {
    sentence: 'A rule in the pg_hba.conf of one member does not hold for the cluster, or is lost at a failover.',
    remedy: 'Give the rules to the cluster with `understudy access set FILE`, or undo the edit.',
  },
  'vacuum-held-back': {
    sentence: 'Dead rows cannot be removed, so tables and indexes grow and queries get slower.',
    remedy:
      'End the session (pg_terminate_backend), commit or roll back the prepared transaction, or let the consumer of the slot catch up. Drop a slot that nobody needs (pg_drop_replication_slot).',
  },
  'slot-invalidated': {
    sentence: 'PostgreSQL has removed WAL or rows that a logical slot needed, so its consumer cannot continue.',
    remedy: 'Drop the slot (pg_drop_replication_slot), create it again, and copy the data to the consumer again.',
  },
  'slot-handover-impossible': {
    sentence: 'A switchover keeps only those logical slots of which the new primary already has a copy.',
    remedy:
      'If the files are too large, let the consumers catch up and run CHECKPOINT, which removes old files in pg_logical. Otherwise repair the files that the message names.',
  },
  'subscription-unprotected': {
    sentence:
      'A subscription may confirm changes to its publisher before a replica has them, so a failover could lose them.',
    remedy:
      'Solve the problem that the message names; the agent keeps trying. The subscription needs synchronous_commit = on, and the agent needs Linux and access to the files of the postmaster in /proc.',
  },
  'own-objects-lost': {
    sentence: 'Something that Understudy needs inside PostgreSQL was changed, and could not be restored.',
    remedy: 'Undo the change that prevents it. The repair is retried automatically.',
  },
};

/** Returns the decision to raise an alarm. */
export function createAlarmDecision(code: AlarmCode, inputs: AgentDecision['inputs'] = {}): AgentDecision {
  return createDecision({ kind: 'alarm', code }, `${ALARMS[code].sentence} ${ALARMS[code].remedy}`, inputs);
}
