// The catalog of alarms: conditions that Understudy cannot resolve by itself, or that an operator should know about.
// The texts are for a reader who knows PostgreSQL, but not Understudy.

import type { AgentDecision } from './action.ts';
import { createDecision } from './view-queries.ts';

/** The text of an alarm. Each part may have the placeholders of `PLACEHOLDER_DEFAULTS`. */
export interface AlarmText {
  /** One sentence that says what has happened. */
  readonly problem: string;
  /** The consequences for writes and reads. */
  readonly effect: string;
  /** Names no operation that could be refused. checks/alarm-advice.ts adds those that pass their checks. */
  readonly remedy: string;
  /** The message for when the problem is gone. `formatAlarmEnding` words all other ways in which an alarm ends. */
  readonly cleared: string;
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
  | 'start-stalled'
  | 'replica-cannot-stream'
  | 'rebuild-ineffective'
  | 'primary-leaving'
  | 'writes-blocked'
  | 'source-unreachable'
  | 'source-unfit'
  | 'source-silent'
  | 'source-diverged'
  | 'standby-leader-missing'
  | 'data-unreadable'
  | 'router-cut-off'
  | 'router-full'
  | 'no-proxy'
  | 'proxy-missing'
  | 'etcd-node-down'
  | 'store-unheard'
  | 'store-full'
  | 'store-rolled-back'
  | 'store-unreadable'
  | 'archive-failing'
  | 'archive-refused'
  | 'archive-unrestorable'
  | 'backups-failing'
  | 'catalog-unreadable'
  | 'connections-exhausted'
  | 'reads-stall'
  | 'replica-unused'
  | ServerProblemAlarmCode;

/** Alarms for problems that an agent finds on its own server. None of them triggers a failover. */
export type ServerProblemAlarmCode =
  | 'login-refused'
  | 'own-objects-lost'
  | 'replica-damaged'
  | 'primary-damaged'
  | 'tablespace-shared'
  | 'collation-changed'
  | 'library-missing'
  | 'settings-differ'
  | 'settings-overridden'
  | 'setting-rejected'
  | 'access-differs'
  | 'vacuum-held-back'
  | 'maintenance-failing'
  | 'certificate-expires'
  | 'archive-command-failing'
  | 'slot-near-limit'
  | 'slot-invalidated'
  | 'slot-handover-impossible'
  | 'subscription-unprotected';

/** The words that stand in for a detail that the alarm's source did not provide. */
const PLACEHOLDER_DEFAULTS: Readonly<Record<string, string>> = {
  member: 'this server',
  primary: 'server',
  missing: 'the servers that do not answer',
  holder: 'a replica',
  members: 'several servers',
  leader: 'one server',
  router: 'The router',
  filter: '--idle-for 5min',
};

const NO_PRIMARY = 'Writes are not possible, nor are reads that must see the latest commits.';
const NOT_AFFECTED = 'Writes and reads are not affected.';
const PRIMARY_BACK = 'The primary {primary} is back, and was not replaced.';
const NOT_CREATED = 'There is no primary yet, so neither writes nor reads are possible.';
const WITHOUT_STORE =
  'There is no failover. Writes and reads continue while the primary has a synchronous standby; a primary without one is stopped.';
const REPLICA_OUT =
  'It serves no reads, and cannot take over in a failover. Writes continue if the other servers are healthy.';
const STANDBY_STALE = 'Reads work, but their data gets older and older. A standby cluster accepts no writes.';

const SERVER_PROBLEM_ALARMS: Readonly<Record<ServerProblemAlarmCode, AlarmText>> = {
  'login-refused': {
    problem: 'PostgreSQL on {member} is running, but rejects the login with which Understudy monitors it.',
    effect: 'Open sessions can still write and read, but Understudy can neither check nor reconfigure this server.',
    remedy:
      'Undo the change to the role, database or pg_hba.conf that the cause names. Understudy then repairs the rest.',
    cleared: 'PostgreSQL on {member} no longer rejects the login of Understudy.',
  },
  'own-objects-lost': {
    problem: 'A role, database or setting that Understudy needs was changed on {member}, and could not be restored.',
    effect: 'Open sessions can still write and read, but new logins, replication or the next failover may fail.',
    remedy: 'Undo the change that prevents the repair. The repair is retried automatically.',
    cleared: 'The roles, databases and settings that Understudy needs on {member} are in place again.',
  },
  'replica-damaged': {
    problem: 'The replica {member} has corrupt data.',
    effect:
      'It serves no reads until it has been rebuilt from the primary. Writes continue, and other servers take the reads.',
    remedy: 'The first rebuild is automatic. If this happens again, check the disk and memory of that machine.',
    cleared: 'No corrupt data is found on the replica {member} any more.',
  },
  'primary-damaged': {
    problem: 'The primary {member} has corrupt data.',
    effect:
      'Writes and reads that touch the corrupt data fail, and all others work. There is no automatic failover for this.',
    remedy: 'Make an intact replica the primary; {member} is then rebuilt from it. Without one, restore a backup.',
    cleared:
      'The corrupt table or index on the primary {member} was checked again, and is now intact or no longer exists. If nobody has repaired or dropped it, check the disk and memory of that machine.',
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
  },
  'settings-differ': {
    problem: 'The replica {member} has settings that would give other query results than the primary gives.',
    effect: 'It serves no reads; other servers take them. Writes and replication are not affected.',
    remedy:
      '`understudy config diff` shows the values. `understudy config set NAME VALUE` gives all servers the same one; a few settings then need a restart.',
    cleared: 'The settings of {member} no longer differ from those of the primary.',
  },
  'settings-overridden': {
    problem: 'PostgreSQL on {member} does not follow the settings that Understudy manages.',
    effect:
      'Writes and reads may still work, but a crash or failover may lose acknowledged commits, or the next failover or restart may fail.',
    remedy:
      'Understudy repairs overrides in files by itself, unless the cluster is paused. If the alarm stays, correct what the cause names.',
    cleared: 'The settings that Understudy manages are in force on {member} again.',
  },
  'setting-rejected': {
    problem: 'PostgreSQL on {member} does not start with a changed setting of the configuration file.',
    effect: `It runs with the previous value. ${NOT_AFFECTED} A rolling restart does not continue.`,
    remedy: 'Correct or remove the setting under `postgres:`, and restart the servers.',
    cleared: 'No setting of the configuration file is overridden on {member} any more.',
  },
  'access-differs': {
    problem: 'The pg_hba.conf of {member} does not match the access rules of the rest of the cluster.',
    effect:
      'Open sessions can write and read. Who may log in can differ between the servers, and change at a failover.',
    remedy: 'Set the rules for all servers with `understudy config access set FILE`, or undo the edit.',
    cleared: 'The pg_hba.conf of {member} matches the rest of the cluster again.',
  },
  'vacuum-held-back': {
    problem: 'Something on {member} keeps VACUUM from removing dead rows.',
    effect: 'Writes and reads work, but tables and indexes bloat, and queries get slower.',
    remedy:
      'End the session (`understudy activity list`, then `understudy activity terminate ID`), commit or roll back the prepared transaction, or let the consumer of the slot catch up. Drop a slot that nobody needs (pg_drop_replication_slot).',
    cleared: 'Nothing on {member} holds back VACUUM any more.',
  },
  'maintenance-failing': {
    problem: 'A step of the background maintenance on {member} keeps failing.',
    effect: `${NOT_AFFECTED} The other steps go on. Until this one works, WAL or dead rows may pile up, or a problem may go unreported.`,
    remedy: 'Remove the cause; the step is retried automatically.',
    cleared: 'No step of the maintenance on {member} is failing any more.',
  },
  'certificate-expires': {
    problem: 'A certificate expires soon, or has expired.',
    effect:
      'Writes and reads work until then. Afterwards, the connections that depend on it are refused: logins, replication or etcd.',
    remedy:
      'Replace the certificate. For those of the machines, run `understudy init --renew`, and copy machine.crt and machine.key to each machine.',
    cleared: 'The certificate of {member} was renewed.',
  },
  'archive-command-failing': {
    problem: 'The archive_command or archive_library of PostgreSQL on {member} is not archiving WAL.',
    effect:
      'Writes and reads work until pg_wal has filled the disk. Your backup tool cannot restore the latest commits.',
    remedy:
      'Remove the cause (`understudy logs {member}`); PostgreSQL tries again within a minute. End a command that hangs. After a major upgrade, prepare the repository for the new version, as with `pgbackrest stanza-upgrade`.',
    cleared: 'WAL on {member} is no longer stuck waiting for archive_command or archive_library.',
  },
  'slot-near-limit': {
    problem: 'A replication slot on {member} will soon retain more WAL than max_slot_wal_keep_size allows.',
    effect: `${NOT_AFFECTED} At the limit the slot is lost: its replica or consumer must copy the data again, or the archive gets a gap.`,
    remedy:
      'Let the user of the slot catch up, or end the long transaction that holds a logical slot back. If the disk has room, raise the limit: `understudy config set max_slot_wal_keep_size SIZE`.',
    cleared:
      'No replication slot on {member} is near its limit any more: it has caught up, was dropped or was lost, or the limit was raised.',
  },
  'slot-invalidated': {
    problem:
      'PostgreSQL on {member} has invalidated a logical replication slot, by removing WAL or rows that it needed.',
    effect: `The consumer of the slot receives no more changes. ${NOT_AFFECTED}`,
    remedy: 'Drop the slot (pg_drop_replication_slot), create it again, and copy the data to the consumer again.',
    cleared:
      'The invalidated logical replication slot on {member} was dropped. Its consumer has missed changes: if you have not done so yet, give it a new slot and a new copy of the data.',
  },
  'slot-handover-impossible': {
    problem:
      'A switchover would lose logical replication slots, because Understudy cannot copy them from the primary {member} to the next primary.',
    effect: `Nothing is lost yet, and the slots keep working. ${NOT_AFFECTED} A switchover would keep only the slots that PostgreSQL itself has synchronized to the new primary (failover slots).`,
    remedy:
      'Postpone any switchover. If the files are too large, let the consumers catch up and run CHECKPOINT, which removes old files in pg_logical. Otherwise repair the files that the cause names.',
    cleared:
      'The files of the logical replication slots of {member} no longer prevent copying the slots in a switchover.',
  },
  'subscription-unprotected': {
    problem:
      'A logical subscription on {member} may confirm changes to its publisher before a synchronous standby has them.',
    effect: `Nothing is lost yet, and the subscription keeps running. ${NOT_AFFECTED} A failover could lose rows that the subscription has received, and the publisher would not send them again.`,
    remedy: 'Remove the cause. Understudy then protects the subscription automatically.',
    cleared: 'No subscription on {member} confirms changes too early any more.',
  },
};

/** The text of every alarm. An agent's alarm stays active for as long as `decideNextActions` keeps returning it. */
export const ALARMS: Readonly<Record<AlarmCode, AlarmText>> = {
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
    effect: NOT_CREATED,
    remedy: 'Keep the data directory of the server that should become the primary, and move the others away.',
    cleared: 'The new cluster no longer has to choose between several data directories.',
  },
  'creation-waits': {
    problem: 'The cluster is not created until all its servers have been started, because a missing one may have data.',
    effect: NOT_CREATED,
    remedy:
      'Start Understudy on the other machines. If the cluster existed before and etcd has lost it, run `understudy machine recover` on a machine that has data.',
    cleared: 'The creation of the cluster no longer waits for missing servers.',
  },
  'initial-data-missing': {
    problem: 'The cluster was set up to start from existing data, but none of its running servers has that data.',
    effect: `${NOT_CREATED} No empty database is created instead.`,
    remedy:
      'Start the server that has the data, or put its data directory back. Otherwise restore or copy the data again.',
    cleared: 'The data that the cluster starts from is no longer missing.',
  },
  'primary-away': {
    problem:
      'The primary {primary} does not respond, and there is no automatic failover, because no replica is known to have every acknowledged commit.',
    effect: NO_PRIMARY,
    remedy: 'Check its machine, and start it if it is down. Writes continue as soon as the primary is back.',
    cleared: PRIMARY_BACK,
  },
  'election-waits': {
    problem: 'The failover is taking long: it waits for {missing}, where the latest commits may be.',
    effect: NO_PRIMARY,
    remedy:
      'Nothing yet: the failover continues when they answer, for example after crash recovery. `understudy status` shows what they are doing.',
    cleared: PRIMARY_BACK,
  },
  'needs-accept-data-loss': {
    problem:
      'The primary {primary} is lost, and there is no automatic failover, because no replica is known to have every acknowledged commit.',
    effect: NO_PRIMARY,
    remedy: 'Bring the primary back, which loses nothing.',
    cleared: PRIMARY_BACK,
  },
  'election-needs-members': {
    problem: 'The failover is stuck: the latest commits may be only on servers that are down ({missing}).',
    effect: NO_PRIMARY,
    remedy: 'Bring those servers back, which loses nothing.',
    cleared: PRIMARY_BACK,
  },
  'only-nofailover-holds-data': {
    problem:
      'The failover is stuck: only {holder} has the latest commits, and it has `nofailover` or a damaged database.',
    effect: NO_PRIMARY,
    remedy: 'Bring back the old primary, or remove `nofailover` from the configuration of {holder}.',
    cleared: PRIMARY_BACK,
  },
  'primary-failing': {
    problem: 'The primary {member} cannot write to its disk, and no automatic failover is possible now.',
    effect: 'Commits hang or fail. Reads may still work.',
    remedy: 'Repair the disk.',
    cleared: '{member} can write to its disk again, and is still the primary.',
  },
  'primary-disk-full': {
    problem: 'The disk of the primary {member} is full, and no automatic failover is possible now.',
    effect: 'Writes that need space fail. Reads work as long as PostgreSQL is running.',
    remedy: 'Free some space, but delete nothing in pg_wal. Writes then continue automatically.',
    cleared: 'The disk of {member} has free space again, and {member} is still the primary.',
  },
  'replica-failing': {
    problem: 'The replica {member} cannot write to its disk.',
    effect: REPLICA_OUT,
    remedy: 'Repair the disk.',
    cleared: '{member} no longer reports a failing disk.',
  },
  'replica-disk-full': {
    problem: 'The disk of the replica {member} is full.',
    effect:
      'Its replication lag grows, so other servers take its reads, and it cannot take over in a failover. Writes continue if the other servers are healthy.',
    remedy: 'Free some space, but delete nothing in pg_wal.',
    cleared: 'The disk of {member} has free space again.',
  },
  'primary-cannot-start': {
    problem: 'PostgreSQL on the primary {member} fails to start, and no replica can take over without risking commits.',
    effect: NO_PRIMARY,
    remedy:
      'Remove the cause (`understudy logs {member}`); the start is retried automatically. Or bring back the replicas.',
    cleared: 'PostgreSQL on {member} has started, and {member} is still the primary.',
  },
  'primary-data-missing': {
    problem:
      'The data directory of the primary {member} is gone, and no replica can take over without risking commits.',
    effect: NO_PRIMARY,
    remedy: 'Put the directory back (is its disk mounted?), or restore a backup.',
    cleared: 'The data directory of {member} is back, and {member} runs as the primary again.',
  },
  'repair-failed': {
    problem: 'Several attempts to start, rewind or rebuild the replica {member} have failed.',
    effect: REPLICA_OUT,
    remedy: 'Remove the cause (`understudy logs {member}`); the attempts continue automatically.',
    cleared: 'PostgreSQL on {member} is running again, and needs no further repair.',
  },
  'replica-cannot-start': {
    problem: 'PostgreSQL on the replica {member} fails to start, and there is no primary to rebuild it from.',
    effect: 'It serves no reads, and cannot be promoted. Writes are not possible until there is a primary.',
    remedy:
      'Bring back the primary, or remove the cause (`understudy logs {member}`). The start is retried automatically.',
    cleared: 'PostgreSQL on {member}, which had failed to start, is running again.',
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
  },
  'rebuild-ineffective': {
    problem: 'The replica {member} was copied again because of a fault in its data, and the fault has returned.',
    effect: `${REPLICA_OUT} Its data is kept, and is not copied again automatically.`,
    remedy:
      'Check the disk and memory of that machine, and the same data on the primary. If WAL was removed during the copy, wait for a time with fewer writes.',
    cleared: '{member} no longer shows the fault in its data.',
  },
  'primary-leaving': {
    problem: '{member} cannot be removed from the cluster as requested, because it is the primary.',
    effect: NOT_AFFECTED,
    remedy: 'The removal continues when a healthy replica has become the primary.',
    cleared: 'The removal of {member} no longer waits for a switchover.',
  },
  'writes-blocked': {
    problem: 'No synchronous standby is streaming from the primary {member}.',
    effect:
      'Writes hang at COMMIT until one is back, because the cluster is configured with `whenAlone: block`. Reads work.',
    remedy:
      'Bring back a replica, or add one. After `understudy config set whenAlone continue`, commits would go on without a standby, and be lost if the primary is lost.',
    cleared: 'Commits on {member} no longer hang for lack of a synchronous standby.',
  },
  'source-unreachable': {
    problem: 'This standby cluster cannot connect to the source cluster that it replicates from.',
    effect: STANDBY_STALE,
    remedy: 'Check the network and the source cluster; the connection is retried automatically.',
    cleared: 'The source cluster is no longer reported as unreachable.',
  },
  'source-unfit': {
    problem: 'This standby cluster reaches a server of its source cluster, but cannot replicate from it.',
    effect: STANDBY_STALE,
    remedy: 'Remove the cause. The connection is retried automatically, and no data was changed.',
    cleared: 'The source cluster is no longer reported as unusable for replication.',
  },
  'source-diverged': {
    problem: '{member} does not follow the source cluster, because it would have to discard WAL that the source lacks.',
    effect: STANDBY_STALE,
    remedy:
      'Make sure that the current primary of the source can be reached. To keep that WAL, stop the source, and promote this cluster.',
    cleared: '{member} no longer holds back WAL that the source cluster lacks.',
  },
  'source-silent': {
    problem: 'This standby cluster receives no WAL, although its source cluster answers and has newer WAL.',
    effect: STANDBY_STALE,
    remedy: 'Look for the messages of the walreceiver in `understudy logs {member}`. They give the cause.',
    cleared: '{member} no longer reports that the source cluster sends no WAL.',
  },
  'standby-leader-missing': {
    problem:
      'This standby cluster has stopped replicating: {leader}, which streams from the source cluster, is down, and no other server can take over that job.',
    effect: STANDBY_STALE,
    remedy: 'Bring back {leader} or another server of this cluster. No data is lost.',
    cleared: 'This standby cluster no longer lacks a server to stream from the source cluster.',
  },
  'store-unheard': {
    problem: '{member} cannot reach etcd, where the cluster records which server is the primary.',
    effect:
      '{member} cannot take part in a failover. Writes and reads continue while the primary has a synchronous standby; a primary without one is stopped if it loses etcd too.',
    remedy:
      'Make sure that a majority of the etcd nodes is running and can be reached from this machine. The connection is retried automatically.',
    cleared: '{member} reaches etcd again.',
  },
  'store-full': {
    problem: 'etcd has exceeded its space quota (NOSPACE), and takes no writes from {member}.',
    effect: WITHOUT_STORE,
    remedy: 'Compact and defragment etcd, then run `etcdctl alarm disarm`.',
    cleared: 'The etcd cluster takes writes again.',
  },
  'store-rolled-back': {
    problem:
      'etcd has lost the latest state of the cluster, so {member} ignores it. It was restored from an old snapshot, or emptied.',
    effect: WITHOUT_STORE,
    remedy: 'Follow "When etcd is lost" in docs/operating/three-machines.md. Do not restart the members before that.',
    cleared: 'The etcd cluster has the latest state again.',
  },
  'store-unreadable': {
    problem: '{member} cannot read a value in etcd, which another version of Understudy has probably written.',
    effect:
      'A failover may be impossible, and status may be incomplete. Writes and reads continue while the primary has a synchronous standby.',
    remedy:
      'Run the same version on all members and proxies: finish the upgrade, or go back. The cause names the key, which ends with the name of its writer unless it is the state.',
    cleared: '{member} can read all values in etcd again.',
  },
  'archive-failing': {
    problem: 'WAL archiving is failing.',
    effect: `${NOT_AFFECTED} Point-in-time recovery cannot reach the commits made since it began to fail.`,
    remedy:
      'Repair the storage of the archive. The servers keep their WAL until then, up to max_slot_wal_keep_size; beyond that, the archive gets a gap.',
    cleared: 'WAL archiving works again.',
  },
  'archive-unrestorable': {
    problem: 'A restore from the archive may fail, although WAL is being archived.',
    effect: `${NOT_AFFECTED} Do not rely on the backups until this alarm ends.`,
    remedy:
      'If the alarm stays, remove the cause. A missing or failed base backup is retried every minute. A failed test restore is retried within a minute, and then every hour; every minute if it could not reach the archive.',
    cleared: 'The archive can be restored again.',
  },
  'backups-failing': {
    problem: 'The base backup has failed at least twice in a row.',
    effect: `${NOT_AFFECTED} A restore still works from an earlier backup, but takes longer and longer, and the archive grows.`,
    remedy: 'Remove the cause. The backup is retried every minute.',
    cleared: 'A base backup has succeeded.',
  },
  'archive-refused': {
    problem:
      'WAL archiving has stopped, because the archive may belong to another cluster, or to another copy of this cluster.',
    effect: `${NOT_AFFECTED} New commits are not backed up. Understudy writes nothing to the archive, so that the backups in it stay usable.`,
    remedy:
      'To keep the data that this cluster has now, start it with a new archive location in --backups-to or `backups.to` (`none` for no archive). To get the data that is in the archive, restore it with `understudy up --data NEW --from ARCHIVE`.',
    cleared: 'WAL archiving works again.',
  },
  'connections-exhausted': {
    problem: 'Clients wait in vain for a connection from the router to {member}.',
    effect: 'Their reads and writes fail with SQLSTATE 53300. Clients that have a server connection are not affected.',
    remedy:
      "`understudy activity list` shows the clients that hold the connections. End long transactions and pinned sessions with `understudy activity terminate ID`, or all of an application's with `--application NAME`. Or raise the limit that the clients' error names.",
    cleared: 'Clients get connections to {member} again.',
  },
  'catalog-unreadable': {
    problem: 'The router, which sends reads to replicas, cannot read the system catalogs of a database.',
    effect:
      "Writes and reads work, but all reads in that database run on the primary. Also, if an SQL function sets a custom parameter for the session, as with set_config('app.tenant', ..., false), later transactions of that session may not see the value, because the router pools connections.",
    remedy:
      '`understudy events` names the database and the cause. The router needs a connection to the database, and SELECT on the tables of pg_catalog.',
    cleared: 'The router can read the system catalogs again.',
  },
  'router-cut-off': {
    problem: '{router} cannot connect to {member}, although {member} is running.',
    effect:
      "If {member} is the primary, the writes of that router's clients wait and then fail. Otherwise their reads use the other servers.",
    remedy:
      "Check the network and the firewall between the two, and the router's certificate and password. Until then, send clients to another proxy.",
    cleared: '{router} reaches {member} again.',
  },
  'router-full': {
    problem: '{router} has reached proxy.maxClients, and refuses new clients.',
    effect: 'New logins fail with SQLSTATE 53300. Connected clients can still write and read.',
    remedy:
      '`understudy activity list` shows the clients. If the largest user has leaked its connections, end them with `understudy activity terminate {filter}`. Otherwise raise proxy.maxClients.',
    cleared: '{router} accepts new clients again.',
  },
  'no-proxy': {
    problem: 'No proxy is running.',
    effect: 'Writes and reads through a proxy are not possible.',
    remedy:
      'Start `understudy proxy`. If this cluster needs none, set `expectsProxy: false` in each member.yaml, and restart the members.',
    cleared: 'A proxy is running.',
  },
  'proxy-missing': {
    problem: 'The proxy {member} no longer reports to etcd, and was not stopped on purpose.',
    effect: 'Writes and reads need another proxy, unless only its link to etcd is broken.',
    remedy:
      'Check its service, its machine and its connection to etcd. The alarm also ends when a proxy with a new name starts, or after an hour.',
    cleared: 'The proxy {member} reports again.',
  },
  'etcd-node-down': {
    problem: 'The etcd node {member} does not work, or cannot be reached from here.',
    effect: `${NOT_AFFECTED} Without a majority of the etcd nodes there is no failover.`,
    remedy: 'Start the node, or replace its machine. `understudy machine status` shows all nodes.',
    cleared: 'The etcd node {member} works again.',
  },
  'replica-unused': {
    problem: 'The replica {member} cannot serve reads.',
    effect: 'Writes continue, and other servers take its reads.',
    remedy: 'Check its replay, its long queries, its free connections and its log (`understudy logs {member}`).',
    cleared: 'The replica {member} serves reads again.',
  },
  'reads-stall': {
    problem: 'Reads hang on {member}, although they are quick on other servers and {member} answers health checks.',
    effect:
      'Writes and reads work. The router runs the waiting reads elsewhere, and tries {member} again at intervals of up to 30 seconds.',
    remedy: 'Check the disk, the memory and the CPU of the machine of {member}.',
    cleared: 'Reads no longer hang on {member}.',
  },
  'data-unreadable': {
    problem: 'PostgreSQL on {member} cannot be started, because its control file (pg_control) cannot be read.',
    effect: '{member} serves neither writes nor reads. Its data directory is left as it is.',
    remedy: 'Repair the file, or copy the data again when another server is the primary.',
    cleared: 'The control file of {member} can be read again.',
  },
  ...SERVER_PROBLEM_ALARMS,
};

/** Values for the placeholders. `why` is the cause, usually in PostgreSQL's words. */
export type AlarmDetails = AgentDecision['inputs'];

/** Returns an alarm's message: the problem, its cause, the effect and the remedy. `code` may be of a newer version. */
export function formatAlarm(code: string, details: AlarmDetails): string {
  const text: AlarmText | undefined = ALARMS[code as AlarmCode];
  const cause = details['why'] ? ` Cause: ${String(details['why']).replace(/\.$/, '')}.` : '';
  if (text === undefined) return `${formatAlarmProblem(code, details)}${cause}`;
  return `${fill(text.problem, details)}${cause} ${fill(`${text.effect} What to do: ${text.remedy}`, details)}`;
}

/** Returns the first sentence of an alarm's message. */
export function formatAlarmProblem(code: string, details: AlarmDetails): string {
  return fill(
    ALARMS[code as AlarmCode]?.problem ?? `A newer Understudy on {member} reports the alarm ${code}.`,
    details,
  );
}

/** Returns the message that says that an alarm's problem is gone. */
export function formatAlarmResolution(code: AlarmCode, details: AlarmDetails): string {
  return fill(ALARMS[code].cleared, details);
}

function fill(template: string, details: AlarmDetails): string {
  return template.replaceAll(/\{(\w+)\}/g, (_, name: string) => String(details[name] || PLACEHOLDER_DEFAULTS[name]));
}

/** Returns the decision to raise an alarm. */
export function createAlarmDecision(code: AlarmCode, inputs: AlarmDetails = {}): AgentDecision {
  return createDecision({ kind: 'alarm', code }, formatAlarm(code, inputs), inputs);
}
