// The catalog of cluster events. The log, `understudy events`, the dashboard's timeline and the metrics are all derived
// from these events.

import type { MemberId } from './member.ts';

/** Every kind of cluster event, with the description that appears in docs/events.md. */
export const EVENT_KINDS = {
  'cluster-created': 'The cluster has its first primary.',
  'cluster-resumed': 'Understudy is starting an existing cluster.',
  'cluster-stopping': 'Understudy was asked to stop, and shuts the servers down.',
  'member-joined': 'A member was added to the cluster.',
  'member-left': 'A member was removed from the cluster.',
  'agent-started': "A member's agent, the Understudy process that manages its PostgreSQL, started.",
  'agent-exited': "A member's agent exited, and is started again. PostgreSQL keeps running.",
  'server-started': 'PostgreSQL accepts connections.',
  'server-adopted': 'A new agent took over a PostgreSQL server that was already running.',
  'server-exited': 'PostgreSQL exited unexpectedly.',
  'start-failed': "PostgreSQL exited during startup. The message quotes PostgreSQL's error. The start is retried.",
  'action-failed': 'Another automatic action failed. The message names the action and the cause.',
  'sequences-not-advanced':
    'Sequences of a new primary may repeat the last values of the old one. The message names them and the cause.',
  'server-unresponsive': 'PostgreSQL is running, but does not answer new connections.',
  'server-failing': 'PostgreSQL answers, but its disk is full or cannot be written to.',
  'server-recovered': 'PostgreSQL answers again, or its disk works again, without a restart.',
  'objects-restored':
    'Somebody had changed roles, a database, pg_hba.conf rules or settings that Understudy needs. They were restored.',
  'server-fenced': 'Understudy killed PostgreSQL with all its processes. The message says why.',
  'clone-started': 'A replica is being built from a base backup of another server. The message says why.',
  'clone-finished': 'The base backup for a replica is complete.',
  'clone-failed': 'The base backup for a replica failed. It is retried.',
  'rewind-finished':
    'A member had WAL that the primary does not have. It was rewound to the point where the timelines diverged.',
  'wal-archived': 'WAL that only this member had was saved before it was overwritten.',
  'term-raised': 'A failover, switchover or promotion has started. The message gives the cause.',
  promised: 'A member has stopped accepting WAL from earlier primaries.',
  'primary-elected': 'A member was chosen as the next primary.',
  'primary-promoted': 'The chosen replica was promoted, and is on its new timeline.',
  'primary-established': 'The failover, switchover or promotion is complete. The new primary accepts writes.',
  'primary-confirmed': 'Enough synchronous standbys have all earlier commits of a primary that has just started.',
  following: 'A replica streams from the primary, or from its upstream.',
  'standby-leader-changed':
    'Another member of a standby cluster now streams from the source. The other members follow it.',
  'cluster-promoted': 'An operator promoted a standby cluster. It accepts writes as soon as it has a primary.',
  'cluster-demoted': 'An operator made the cluster a standby of another cluster. It no longer takes writes.',
  'source-changed': 'The standby leader now streams from another server of the source.',
  'cohort-changed': 'The set of synchronous standbys has changed.',
  'protection-lost':
    'There is no synchronous standby, or a setting such as synchronous_commit was overridden. Losing the primary now can lose commits.',
  'protection-regained': 'Commits wait for a synchronous standby before they are acknowledged.',
  'switchover-requested': 'An operator asked for a switchover.',
  'failover-requested': 'An operator asked for a failover.',
  'restart-requested': 'An operator asked to restart a server.',
  'intent-refused': "An operator's request was refused. Nothing was changed.",
  'intent-done': "An operator's request was completed.",
  paused: 'An operator paused the cluster: there are no automatic actions.',
  resumed: 'An operator resumed the cluster: automatic actions are on again.',
  'data-lost': 'The new primary lacks writes that the old primary had. The event says how many bytes.',
  alarm: 'An alarm has appeared in `status`. `inputs.code` names its entry in the runbook.',
  'alarm-cleared':
    'An alarm has ended, and `inputs.ending` says how. `cleared`: the problem is gone. `superseded`: another alarm took its place. `obsolete`: the primary or standby leader has changed, or the member has left, and the fault may remain. `unchecked`: the check no longer runs.',
  notified: 'A message has reached `notify.url`, so no other member sends it.',
  'readers-cancelled': 'Replay on a replica could no longer wait for conflicting readers. The message says why.',
  'slot-lost': 'The new primary lacks a replication slot that the old primary had. Its consumer must start again.',
  'slot-dropped': 'A former primary dropped a replication slot that nothing had used since it became a replica.',
  'subscription-protected':
    'A subscription was set to synchronous_commit = on, so that it confirms to its publisher only what a failover keeps.',
  'router-switched': 'The router now sends writes to another primary.',
  'router-held': 'Statements wait in the router, because no primary accepts them.',
  'router-released': 'The waiting statements continue.',
  'work-interrupted': 'The outcomes of the transactions and statements that a change of the primary interrupted.',
  'indexes-rebuilt': 'The primary has rebuilt the indexes that depend on its new C library or ICU.',
  'backup-taken': 'A base backup was added to the archive, and all its files were checked.',
  'backup-deleted': 'A base backup was deleted from the archive, because `backups.keep` no longer needs it.',
  'backup-failed': 'A base backup for the archive failed. It is retried every minute.',
  'backup-proven': 'A test restore of the newest state in the archive succeeded.',
  'backup-unproven': 'A test restore of the newest state in the archive failed.',
  'test-restore-skipped': 'A test restore could not be run, as for lack of disk space. It is tried again in an hour.',
  'archive-damaged': 'WAL or a base backup in the archive is missing or damaged. A new base backup is taken.',
  'archive-gap':
    'WAL was removed before it was archived. Point-in-time recovery cannot reach the time up to the next base backup.',
  'cluster-restored': 'The cluster has data of an earlier point in time, from an archive.',
  'secrets-waiting':
    'Some machines have new secrets. The cluster keeps the old ones until all machines have the new ones.',
  'secrets-rotated': 'The cluster has switched to new passwords for its own roles, and to a new token.',
  'access-changed': "The cluster's access rules were changed with `understudy config access`.",
  'settings-changed': "The cluster's PostgreSQL settings were changed with `understudy config` or ALTER SYSTEM.",
  'declarations-applied': "A file's roles, databases or privileges were applied. The message lists the changes.",
  'declarations-differ': 'A start has found differences from the declarations of its file, and has left them alone.',
  'settings-reloaded': 'The router applied changed settings or certificates without a restart.',
  'router-warning': 'The router noticed something that an operator should know.',
  'router-recovered': 'The router, or one of its workers, accepts clients again after it had exited.',
  decision: 'Any other notice.',
} as const;

export type EventKind = keyof typeof EVENT_KINDS;

/** One entry in the cluster's event log. */
export interface ClusterEvent {
  /** Increases by one with each event of the cluster. Used as `Last-Event-ID` in the SSE stream. */
  readonly id: number;
  /** Wall-clock time, for display only. */
  readonly atMs: number;
  readonly kind: EventKind;
  readonly member: MemberId | null;
  /** The term (election epoch) to which the event belongs, or null if it belongs to none. */
  readonly term: number | null;
  /** States what happened first, then why, in PostgreSQL's terms. */
  readonly message: string;
  /** The details of the event. For an automatic decision, these are the values on which it was based. */
  readonly inputs: Readonly<Record<string, string | number | boolean | null>>;
}

/** An event to which the log has not assigned an ID yet. */
export type UnsavedEvent = Omit<ClusterEvent, 'id'>;
