// The rows of the table of conditions that agents raise. They have a file of their own, so that an agent's bundle has
// no other texts.

import { type Alarms, defineAlarms, NOT_AFFECTED } from './condition.ts';

const NO_PRIMARY = 'Writes are not possible. Strong reads go on only while a quorum of replicas answers.';
const PRIMARY_BACK = 'The primary {primary} is back, and was not replaced.';
const NOT_CREATED = 'There is no primary yet, so neither writes nor reads are possible.';
const REPLICA_OUT =
  'It serves no reads, and cannot take over in a failover. Writes continue if the other servers are healthy.';
const STANDBY_STALE = 'Reads work, but their data gets older and older. A standby cluster accepts no writes.';

const PRIMARY_ALARMS = {
  'primary-away': {
    problem:
      'The primary {primary} does not respond, and there is no automatic failover, because no replica is known to have every acknowledged commit.',
    effect: NO_PRIMARY as string,
    remedy: 'Check its machine, and start it if it is down. Writes continue as soon as the primary is back.',
    cleared: PRIMARY_BACK as string,
    advice: ['roll-back'],
  },
  'election-waits': {
    problem: 'The failover is taking long: it waits for {missing}, where the latest commits may be.',
    effect: NO_PRIMARY as string,
    remedy:
      'Wait. The failover continues when those servers answer, for example after crash recovery. `understudy status` shows what they are doing.',
    cleared: PRIMARY_BACK as string,
  },
  'needs-accept-data-loss': {
    problem:
      'The primary {primary} is lost, and there is no automatic failover, because no replica is known to have every acknowledged commit.',
    effect: NO_PRIMARY as string,
    remedy: 'Bring the primary back, which loses nothing.',
    cleared: PRIMARY_BACK as string,
    advice: ['force-failover', 'roll-back'],
  },
  'election-needs-members': {
    problem: 'The failover is stuck: the latest commits may be only on servers that are down ({missing}).',
    effect: NO_PRIMARY as string,
    remedy: 'Bring those servers back, which loses nothing.',
    cleared: PRIMARY_BACK as string,
    advice: ['force-failover', 'roll-back'],
  },
  'only-nofailover-holds-data': {
    problem:
      'The failover is stuck: only {holder} has the latest commits, and it has `nofailover` or a damaged database.',
    effect: NO_PRIMARY as string,
    remedy: 'Bring back the old primary, or remove `nofailover` from the configuration of {holder}.',
    cleared: PRIMARY_BACK as string,
    advice: ['force-failover', 'roll-back'],
  },
  'primary-failing': {
    problem: 'The primary {member} cannot write to its disk, and no automatic failover is possible now.',
    effect: 'Commits hang or fail. Reads may still work.',
    remedy: 'Repair the disk.',
    cleared: '{member} can write to its disk again, and is still the primary.',
    advice: ['switch-over'],
  },
  'primary-disk-full': {
    problem: 'The disk of the primary {member} is full, and no automatic failover is possible now.',
    effect: 'Writes that need space fail. Reads work as long as PostgreSQL is running.',
    remedy: 'Free some space, but delete nothing in pg_wal. Writes then continue automatically.',
    cleared: 'The disk of {member} has free space again, and {member} is still the primary.',
  },
  'primary-cannot-start': {
    problem: 'PostgreSQL on the primary {member} fails to start, and no replica can take over without risking commits.',
    effect: NO_PRIMARY as string,
    remedy:
      'Remove the cause (`understudy logs {member}`); the start is retried automatically. Or bring back the replicas.',
    cleared: 'PostgreSQL on {member} has started, and {member} is still the primary.',
    advice: ['force-failover', 'roll-back'],
    isRetried: true,
  },
  'primary-data-missing': {
    problem:
      'The data directory of the primary {member} is gone, and no replica can take over without risking commits.',
    effect: NO_PRIMARY as string,
    remedy: 'Put the directory back (is its disk mounted?), or restore a backup.',
    cleared: 'The data directory of {member} is back, and {member} runs as the primary again.',
    advice: ['force-failover', 'roll-back'],
  },
  'writes-blocked': {
    problem: 'No synchronous standby is streaming from {member}.',
    effect:
      'Writes wait until one is back, so that none exists on one server alone. Reads work, unless that server has become the primary or restarted since.',
    remedy:
      'Bring back a replica, or add one. After `understudy config set whenAlone continue`, commits would go on without a standby, and be lost if the primary is lost. Set `auto` or `block` again afterwards.',
    cleared: 'Commits on {member} no longer hang for lack of a synchronous standby.',
  },
} as const;

const STANDBY_ALARMS = {
  'source-unreachable': {
    problem: 'This standby cluster cannot connect to the source cluster that it replicates from.',
    effect: STANDBY_STALE as string,
    remedy: 'Check the network and the source cluster; the connection is retried automatically.',
    cleared: 'The source cluster is no longer reported as unreachable.',
    advice: ['promote', 'promote-without-source'],
  },
  'source-unfit': {
    problem: 'This standby cluster reaches a server of its source cluster, but cannot replicate from it.',
    effect: STANDBY_STALE as string,
    remedy: 'Remove the cause. The connection is retried automatically, and no data was changed.',
    cleared: 'The source cluster is no longer reported as unusable for replication.',
    advice: ['copy-source'],
  },
  'source-diverged': {
    problem: '{member} does not follow the source cluster, because it would have to discard WAL that the source lacks.',
    effect: STANDBY_STALE as string,
    remedy:
      'Make sure that the current primary of the source can be reached. To keep that WAL, stop the source, and promote this cluster.',
    cleared: '{member} no longer holds back WAL that the source cluster lacks.',
    advice: ['promote-diverged', 'demote'],
  },
  'source-silent': {
    problem: 'This standby cluster receives no WAL, although its source cluster answers and has newer WAL.',
    effect: STANDBY_STALE as string,
    remedy: 'Look for the messages of the walreceiver in `understudy logs {member}`. They give the cause.',
    cleared: '{member} no longer reports that the source cluster sends no WAL.',
  },
  'standby-leader-missing': {
    problem:
      'This standby cluster has stopped replicating: {leader}, which streams from the source cluster, is down, and no other server can take over that job.',
    effect: STANDBY_STALE as string,
    remedy: 'Bring back {leader} or another server of this cluster. No data is lost.',
    cleared: 'This standby cluster no longer lacks a server to stream from the source cluster.',
  },
} as const;

const MEMBER_ALARMS = {
  'foreign-data': {
    problem: 'The data directory of {member} belongs to another cluster: its system identifier differs.',
    effect: 'Understudy leaves the directory untouched, and sends neither writes nor reads to {member}.',
    remedy:
      'First check which of the two has the data that you need. If the primary has it, give {member} an empty data directory, and it gets a copy. If this directory has it, keep it, stop the applications, and import it into a new cluster (docs/operating/existing-servers.md).',
    cleared: '{member} no longer has the data directory of another cluster.',
  },
  'several-data-directories': {
    problem:
      'The new cluster cannot choose its first primary, because more than one server already has data ({members}).',
    effect: NOT_CREATED as string,
    remedy: 'Keep the data directory of the server that should become the primary, and move the others away.',
    cleared: 'The new cluster no longer has to choose between several data directories.',
  },
  'creation-waits': {
    problem: 'The cluster is not created until all its servers have been started, because a missing one may have data.',
    effect: NOT_CREATED as string,
    remedy:
      'Start Understudy on the other machines. If the cluster existed before and etcd has lost it, run `understudy machine recover` on a machine that has data.',
    cleared: 'The creation of the cluster no longer waits for missing servers.',
    guide: 'lost-etcd',
  },
  'initial-data-missing': {
    problem: 'The cluster was set up to start from existing data, but none of its running servers has that data.',
    effect: `${NOT_CREATED} No empty database is created instead.` as string,
    remedy:
      'Start the server that has the data, or put its data directory back. Otherwise restore or copy the data again.',
    cleared: 'The data that the cluster starts from is no longer missing.',
  },
  'replica-failing': {
    problem: 'The replica {member} cannot write to its disk.',
    effect: REPLICA_OUT as string,
    remedy: 'Repair the disk.',
    cleared: '{member} no longer reports a failing disk.',
    advice: ['remove'],
    guide: 'failover',
  },
  'replica-disk-full': {
    problem: 'The disk of the replica {member} is full.',
    effect:
      'Its replication lag grows, so other servers take its reads, and it cannot take over in a failover. Writes continue if the other servers are healthy.',
    remedy: 'Free some space, but delete nothing in pg_wal.',
    cleared: 'The disk of {member} has free space again.',
    advice: ['remove'],
    guide: 'failover',
  },
  'repair-failed': {
    problem: 'Several attempts to start, rewind or rebuild the replica {member} have failed.',
    effect: REPLICA_OUT as string,
    remedy: 'Remove the cause (`understudy logs {member}`); the attempts continue automatically.',
    cleared: 'PostgreSQL on {member} is running again, and needs no further repair.',
    advice: ['rebuild'],
    guide: 'damage',
    isRetried: true,
  },
  'replica-cannot-start': {
    problem: 'PostgreSQL on the replica {member} fails to start, and there is no primary to rebuild it from.',
    effect: 'It serves no reads, and cannot be promoted. Writes are not possible until there is a primary.',
    remedy:
      'Bring back the primary, or remove the cause (`understudy logs {member}`). The start is retried automatically.',
    cleared: 'PostgreSQL on {member}, which had failed to start, is running again.',
    guide: 'failover',
    isRetried: true,
  },
  'start-stalled': {
    problem: 'PostgreSQL on {member} is starting, but shows no progress.',
    effect: '{member} serves neither writes nor reads until it has started. Its data is kept.',
    remedy:
      'See what it waits for in `understudy logs {member}`, and check its disks. If you kill it, it is started again.',
    cleared: 'PostgreSQL on {member} has finished its start.',
  },
  'replica-cannot-stream': {
    problem: 'The replica {member} is running, but its attempts to stream WAL fail.',
    effect:
      'Its replication lag grows, so other servers take its reads. Writes continue if the other servers are healthy.',
    remedy: 'Remove the cause (`understudy logs {member}`). The replica keeps its data, and reconnects automatically.',
    cleared: 'The replica {member} no longer reports errors in streaming WAL.',
    guide: 'failover',
  },
  'rebuild-ineffective': {
    problem: 'The replica {member} was copied again because of a fault in its data, and the fault has returned.',
    effect: `${REPLICA_OUT} Its data is kept, and is not copied again automatically.` as string,
    remedy:
      'Check the disk and memory of that machine, and the same data on the primary. If WAL was removed during the copy, wait for a time with fewer writes.',
    cleared: '{member} no longer shows the fault in its data.',
    advice: ['rebuild'],
    guide: 'damage',
  },
  'admits-nobody': {
    problem: 'PostgreSQL on {member} refuses every new connection, because of a fault of its own.',
    effect: 'The router sends neither writes nor reads to {member}.',
    remedy:
      'Unless the cluster is paused, Understudy restarts or replaces the server. If the alarm stays, repair what the cause names. If shared memory is missing, set `RemoveIPC=no` in logind.conf.',
    cleared: 'PostgreSQL on {member} accepts new connections again.',
    guide: 'failover',
  },
  'primary-leaving': {
    problem: '{member} cannot be removed from the cluster as requested, because it is the primary.',
    effect: NOT_AFFECTED as string,
    remedy: 'The removal continues when a healthy replica has become the primary.',
    cleared: 'The removal of {member} no longer waits for a switchover.',
    advice: ['switch-over'],
    guide: 'failover',
  },
  'data-unreadable': {
    problem: 'PostgreSQL on {member} cannot be started, because its control file (pg_control) cannot be read.',
    effect: '{member} serves neither writes nor reads. Its data directory is left as it is.',
    remedy: 'Repair the file, or copy the data again when another server is the primary.',
    cleared: 'The control file of {member} can be read again.',
    advice: ['rebuild'],
    guide: 'damage',
  },
} as const;

/** The problems that an agent's maintenance finds on its own server. None of them triggers a failover. */
const SERVER_PROBLEM_ALARMS = {
  'login-refused': {
    problem: 'PostgreSQL on {member} is running, but rejects the login with which Understudy monitors it.',
    effect: 'Open sessions can still write and read, but Understudy can neither check nor reconfigure this server.',
    remedy:
      'Undo the change to the role, database or pg_hba.conf that the cause names. Understudy then repairs the rest.',
    cleared: 'PostgreSQL on {member} no longer rejects the login of Understudy.',
    isTransient: true,
  },
  'own-objects-lost': {
    problem: 'A role, database or setting that Understudy needs was changed on {member}, and could not be restored.',
    effect: 'Open sessions can still write and read, but new logins, replication or the next failover may fail.',
    remedy: 'Undo the change that prevents the repair. The repair is retried automatically.',
    cleared: 'The roles, databases and settings that Understudy needs on {member} are in place again.',
    isTransient: true,
  },
  'replica-damaged': {
    problem: 'The replica {member} has corrupt data.',
    effect:
      'It serves no reads until it has been rebuilt from the primary. Writes continue, and other servers take the reads.',
    remedy: 'The first rebuild is automatic. If this happens again, check the disk and memory of that machine.',
    cleared: 'No corrupt data is found on the replica {member} any more.',
    guide: 'damage',
  },
  'primary-damaged': {
    problem: 'The primary {member} has corrupt data.',
    effect:
      'Writes and reads that touch the corrupt data fail, and all others work. There is no automatic failover for this.',
    remedy: 'Make an intact replica the primary; {member} is then rebuilt from it. Without one, restore a backup.',
    cleared:
      'The corrupt table or index on the primary {member} was checked again, and is now intact or no longer exists. If nobody has repaired or dropped it, check the disk and memory of that machine.',
    isFoundLate: true,
    advice: ['switch-over'],
    guide: 'damage',
  },
  'tablespace-shared': {
    problem:
      'The replica {member} may have written to the tablespace files of another server on the same machine, normally the primary.',
    effect:
      '{member} serves no reads until it has been rebuilt. Writes continue, and other servers take the reads. Understudy does not know whether the files of the other server were damaged.',
    remedy:
      'Check the tables and indexes of that tablespace on the other server, for example with pg_amcheck. The rebuild of {member} is automatic.',
    cleared:
      '{member} has a tablespace directory of its own now. If you have not checked that tablespace on the server that shared it, do so.',
  },
  'collation-changed': {
    problem: 'The collation version on {member} differs from the one that its indexes were built with.',
    effect:
      'Indexes on text would miss rows there. A replica acknowledges commits, but serves no reads. A new primary rebuilds those indexes while clients wait.',
    remedy:
      'Give all replicas the same build of PostgreSQL and release of the operating system, switch over to one of them, and update the former primary. If a primary serves clients with this alarm, run REINDEX for the named indexes, then ALTER COLLATION name REFRESH VERSION (for a default collation, ALTER DATABASE name REFRESH COLLATION VERSION).',
    cleared: 'The collation versions on {member} match its indexes again.',
  },
  'library-missing': {
    problem: 'The machine of {member} lacks a shared library that the databases need.',
    effect:
      'Statements and logins that use the library fail there. A replica acknowledges commits, but leaves the reads to a primary that has the library. A switchover to it is refused, but a failover can still promote it.',
    remedy:
      "Install the library's package on that machine, for the same major version of PostgreSQL. Or drop the extension or function that needs it, or remove it from the preloaded libraries. The alarm then clears by itself.",
    cleared: 'No library that the databases need is missing on {member} any more.',
    advice: ['switch-over-if-primary'],
  },
  'settings-differ': {
    problem: 'The replica {member} has settings that would give other query results than the primary gives.',
    effect: 'It serves no reads; other servers take them. Writes and replication are not affected.',
    remedy:
      '`understudy config diff` shows the values. `understudy config set NAME VALUE` gives all servers the same one; a few settings then need a restart.',
    cleared: 'The settings of {member} no longer differ from those of the primary.',
    advice: ['restart'],
    guide: 'settings',
    isTransient: true,
  },
  'settings-overridden': {
    problem: 'PostgreSQL on {member} does not follow the settings that Understudy manages.',
    effect:
      'Writes and reads may still work, but a crash or failover may lose acknowledged commits, or the next failover or restart may fail.',
    remedy:
      'Understudy repairs overrides in files by itself, unless the cluster is paused. If the alarm stays, correct what the cause names.',
    cleared: 'The settings that Understudy manages are in force on {member} again.',
    advice: ['restart-for-option'],
    guide: 'settings',
  },
  'setting-rejected': {
    problem: 'PostgreSQL on {member} does not start with a changed setting of the configuration file.',
    effect: `It runs with the previous value. ${NOT_AFFECTED} A rolling restart does not continue.` as string,
    remedy: 'Correct or remove the setting under `postgres:`, and restart the servers.',
    cleared: 'No setting of the configuration file is overridden on {member} any more.',
    advice: ['restart'],
    guide: 'settings',
  },
  'access-differs': {
    problem: 'The pg_hba.conf of {member} does not match the access rules of the rest of the cluster.',
    effect:
      'Open sessions can write and read. Who may log in can differ between the servers, and change at a failover.',
    remedy: 'Set the rules for all servers with `understudy config access set FILE`, or undo the edit.',
    cleared: 'The pg_hba.conf of {member} matches the rest of the cluster again.',
    guide: 'access',
  },
  'vacuum-held-back': {
    problem: 'Something on {member} keeps VACUUM from removing dead rows.',
    effect: 'Writes and reads work, but tables and indexes bloat, and queries get slower.',
    remedy:
      'End the session (`understudy activity list`, then `understudy activity terminate ID`), commit or roll back the prepared transaction, or let the consumer of the slot catch up. Drop a slot that nobody needs (pg_drop_replication_slot).',
    cleared: 'Nothing on {member} holds back VACUUM any more.',
    isFoundLate: true,
    guide: 'clients',
  },
  'transaction-ids-exhausted': {
    problem: 'The primary {member} has run out of transaction IDs.',
    effect: 'Writes fail in all databases, and a failover would not help. Reads work.',
    remedy:
      'End old transactions, prepared transactions and replication slots that hold back VACUUM. Then run VACUUM, without FULL, as a superuser in the database that the cause names.',
    cleared: 'The primary {member} assigns transaction IDs again.',
    stopsWrites: true,
  },
  'maintenance-failing': {
    problem: 'A step of the background maintenance on {member} keeps failing.',
    effect:
      'If the cause is that a database cannot be opened, writes and reads in it fail on {member} too. The other steps go on. Until this one works, WAL or dead rows may pile up, or a problem may go unreported.',
    remedy: 'Remove the cause; the step is retried automatically.',
    cleared: 'No step of the maintenance on {member} is failing any more.',
    isFoundLate: true,
    advice: ['restart-for-slot'],
  },
  'certificate-expires': {
    problem: 'A certificate expires soon, or has expired.',
    effect:
      'Writes and reads work until then. Afterwards, the connections that depend on it are refused: logins, replication or etcd.',
    remedy:
      'Replace the certificate. For those of the machines, run `understudy init --renew`, and copy machine.crt and machine.key to each machine.',
    cleared: 'No certificate is about to expire any more.',
    title: 'A certificate expires',
    warning: 'The certificate {file} {when}. Without a new one, connections will be refused.',
  },
  'archive-command-failing': {
    problem: 'The archive_command or archive_library of PostgreSQL on {member} is not archiving WAL.',
    effect:
      'Writes and reads work until pg_wal has filled the disk. Your backup tool cannot restore the latest commits.',
    remedy:
      'Remove the cause (`understudy logs {member}`); PostgreSQL tries again within a minute. End a command that hangs. After a major upgrade, prepare the repository for the new version, as with `pgbackrest stanza-upgrade`.',
    cleared: 'WAL on {member} is no longer stuck waiting for archive_command or archive_library.',
    isFoundLate: true,
    guide: 'backup-tools',
  },
  'slot-near-limit': {
    problem: 'A replication slot on {member} will soon retain more WAL than max_slot_wal_keep_size allows.',
    effect:
      `${NOT_AFFECTED} At the limit the slot is lost: its replica or consumer must copy the data again, or the archive gets a gap.` as string,
    remedy:
      'Let the user of the slot catch up, or end the long transaction that holds a logical slot back. If the disk has room, raise the limit: `understudy config set max_slot_wal_keep_size SIZE`.',
    cleared:
      'No replication slot on {member} is near its limit any more: it has caught up, was dropped or was lost, or the limit was raised.',
    guide: 'logical',
  },
  'slot-invalidated': {
    problem:
      'PostgreSQL on {member} has invalidated a logical replication slot, by removing WAL or rows that it needed.',
    effect: `The consumer of the slot receives no more changes. ${NOT_AFFECTED}` as string,
    remedy: 'Drop the slot (pg_drop_replication_slot), create it again, and copy the data to the consumer again.',
    cleared:
      'The invalidated logical replication slot on {member} was dropped. Its consumer has missed changes: if you have not done so yet, give it a new slot and a new copy of the data.',
    guide: 'logical',
  },
  'slot-handover-impossible': {
    problem:
      'A switchover would lose logical replication slots, because Understudy cannot copy them from the primary {member} to the next primary.',
    effect:
      `Nothing is lost yet, and the slots keep working. ${NOT_AFFECTED} A switchover would keep only the slots that PostgreSQL itself has synchronized to the new primary (failover slots).` as string,
    remedy:
      'Postpone any switchover. If the files are too large, let the consumers catch up and run CHECKPOINT, which removes old files in pg_logical. Otherwise repair the files that the cause names.',
    cleared:
      'The files of the logical replication slots of {member} no longer prevent copying the slots in a switchover.',
    guide: 'logical',
  },
  'subscription-unprotected': {
    problem:
      'A logical subscription on {member} may confirm changes to its publisher before a synchronous standby has them.',
    effect:
      `Nothing is lost yet, and the subscription keeps running. ${NOT_AFFECTED} A failover could lose rows that the subscription has received, and the publisher would not send them again.` as string,
    remedy: 'Remove the cause. Understudy then protects the subscription automatically.',
    cleared: 'No subscription on {member} confirms changes too early any more.',
    guide: 'logical',
    isTransient: true,
  },
} as const;

export const AGENT_ALARMS: Alarms<
  typeof PRIMARY_ALARMS & typeof STANDBY_ALARMS & typeof MEMBER_ALARMS & typeof SERVER_PROBLEM_ALARMS
> = {
  ...defineAlarms(PRIMARY_ALARMS, { source: 'decision', subject: 'leader', guide: 'failover', stopsWrites: true }),
  ...defineAlarms(STANDBY_ALARMS, { source: 'decision', subject: 'leader', guide: 'standby' }),
  ...defineAlarms(MEMBER_ALARMS, { source: 'decision' }),
  ...defineAlarms(SERVER_PROBLEM_ALARMS, { source: 'maintenance' }),
};

export type AgentAlarmCode = keyof typeof AGENT_ALARMS;
