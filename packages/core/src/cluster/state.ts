// The two kinds of data in the store: the cluster state, which changes only by compare-and-swap, and the report that
// each member publishes about itself. Different Understudy versions read each other's data, so field names must stay
// stable.
//
// As in Raft, time is divided into numbered terms, each of which has at most one primary. A member votes in an election
// by "promising" the new term: the member records on disk that it will accept no more WAL from the primaries of lower
// terms.

import type { ClusterAccess, DeclaredAccess } from './access-rules.ts';
import { type CopyProgress } from './copy-progress.ts';
import type { Lsn } from './lsn.ts';
import { type MajorUpgrade } from './major-upgrade.ts';
import type { MemberId, MemberSpec } from './member.ts';
import type { ClusterSettings } from './postgres-settings.ts';
import type { SlotHandover } from './replication-slot.ts';
import type { QuorumRule } from './rule.ts';
import type { AgentXids, SequenceAdvanceProgress } from './sequence-advance.ts';
import type { ServerReport } from './server-report.ts';
import type { SourceClusterReport, StandbyClusterSpec } from './standby.ts';
import { type WalPositionJson } from './timeline.ts';

/** The reasons for which a new term can start. */
export const ELECTION_TRIGGERS = [
  'bootstrap',
  'primary-exited',
  'primary-unresponsive',
  'primary-failing',
  'primary-lost',
  'primary-unheard',
  'primary-fenced',
  'switchover',
  'operator',
  'election-stalled',
  // An operator replaced the data, without an election: a major upgrade, its rollback, and an in-place restore.
  'upgrade',
  'rollback',
  'restore',
  // The remaining triggers concern standby clusters. In order: the standby leader was replaced, the standby cluster was
  // promoted, and an ordinary cluster was demoted to a standby cluster.
  'standby-leader-lost',
  'promotion',
  'demotion',
] as const;
export type ElectionTrigger = (typeof ELECTION_TRIGGERS)[number];

/** The highest term that any member has proposed. If it is above `rule.term`, an election is in progress. */
export interface TermProposal {
  readonly term: number;
  readonly by: MemberId;
  readonly trigger: ElectionTrigger;
  /** The proposer's wall-clock time. For display only. */
  readonly atMs: number;
  /** How long the proposer had observed the failure before it proposed the term. For display only. */
  readonly noticedMs: number;
  /** Why the term was proposed, as a clause for operators. Absent if no election is held, as at bootstrap. */
  readonly cause?: string | undefined;
  /** In a switchover: the last WAL record of the old primary, if that has shut down cleanly. */
  readonly shutdownCheckpoint?: { readonly timeline: number; readonly lsn: string } | undefined;
}

/**
 * A pending operator request, called an intent in the state and in events. The state has at most one at a time.
 * `fromTerm` is the term in which the request was made, and `to` is the requested new primary, or null for any suitable
 * member.
 */
export type PendingOperatorRequest =
  | {
      readonly kind: 'switchover';
      readonly id: string;
      readonly to: MemberId | null;
      /** True if the primary must refuse to stop while it has an unlogged table. */
      readonly keepsUnloggedData?: boolean | undefined;
      readonly fromTerm: number;
      readonly atMs: number;
    }
  | {
      readonly kind: 'failover';
      readonly id: string;
      readonly to: MemberId | null;
      readonly acceptDataLoss: boolean;
      readonly fromTerm: number;
      readonly atMs: number;
    }
  /**
   * A request to restart the postmaster that started at `startedAtMs` (pg_postmaster_start_time). The request is
   * complete when a new postmaster is running in the same role.
   */
  | {
      readonly kind: 'restart';
      readonly id: string;
      readonly member: MemberId;
      readonly startedAtMs: number;
      readonly fromTerm: number;
      readonly atMs: number;
    };

/** One entry in the cluster's history, describing how a term began. Times are wall-clock times, for display only. */
export interface TermRecord {
  readonly term: number;
  readonly primary: MemberId;
  readonly timeline: number;
  readonly trigger: ElectionTrigger;
  readonly reason: string;
  /** The `cause` of the term's proposal. */
  readonly cause?: string | undefined;
  /** True if the election proved that the new primary has every acknowledged commit. */
  readonly isLossless?: boolean | undefined;
  /** How long it took to detect the failure, or to shut down for a switchover. Null if the term has no timing. */
  readonly detectMs: number | null;
  /** When the term was proposed. */
  readonly raisedAtMs: number;
  readonly electedAtMs: number;
  /** When the new primary was promoted. Null until the promotion has been recorded. */
  readonly promotedAtMs: number | null;
  /** When enough synchronous standbys had flushed the WAL up to the promotion point. Null until then. */
  readonly establishedAtMs: number | null;
  /**
   * The bytes of WAL that the old primary is known to have had and the new primary lacks. 0 after a lossless election.
   */
  readonly lostBytes: number;
}

/** The maximum number of term records that are kept. */
export const MAX_TERM_RECORDS = 100;

/**
 * The cluster's shared state. The store keeps it as a single document with one revision, and replaces it only by
 * compare-and-swap.
 */
export interface ClusterState {
  readonly schema: 1;
  readonly name: string;
  /** PostgreSQL's system identifier in decimal, or null until the first member is initialized. */
  readonly systemId: string | null;
  /**
   * Present from the creation of a cluster until it has its first primary. Nothing else writes this field, and no
   * member runs initdb without it.
   */
  readonly creation?: PendingCreation | undefined;
  /** The most recently proposed term, or null if there has been none. */
  readonly proposal: TermProposal | null;
  /**
   * Set in a standby cluster, where `rule.primary` is the standby leader and no member accepts writes. Absent or null
   * in an ordinary cluster.
   */
  readonly standby?: StandbyClusterSpec | null | undefined;
  /** The current primary and its cohort (the synchronous standbys). Null until the cluster has been bootstrapped. */
  readonly rule: QuorumRule | null;
  readonly members: Readonly<Record<MemberId, MemberSpec>>;
  /** The pending operator request, if any. */
  readonly intent: PendingOperatorRequest | null;
  /**
   * Present during a rolling restart of all members. Maps each member to the start time of the postmaster that must be
   * restarted.
   */
  readonly restarting?: Readonly<Record<MemberId, number>> | undefined;
  /** Present from the old primary's shutdown in a switchover until the next term is established. */
  readonly slotHandover?: SlotHandover | undefined;
  /** The last crashed primary that was restarted in place. Stored before that restart. */
  readonly crashRestart?: CrashRestart | undefined;
  /** Absent until a primary has recorded its libraries. See collations.ts. */
  readonly collations?: IndexCollations | undefined;
  /** The latest major upgrade. Absent if there has been none. */
  readonly upgrade?: MajorUpgrade | undefined;
  /** Set while an operator has paused automatic failover. `atMs` is when the pause began. */
  readonly paused: { readonly atMs: number } | null;
  readonly durability: DurabilitySettings;
  /** Absent until the first `understudy config set` or ALTER SYSTEM. */
  readonly postgres?: ClusterSettings | undefined;
  /** Absent until the first `understudy config access set`. */
  readonly access?: ClusterAccess | undefined;
  readonly declaredAccess?: DeclaredAccess | undefined;
  /** Only read: a SCRAM verifier of `application.passwordFile`, in a cluster that has no record of its declarations. */
  readonly applicationVerifier?: string | undefined;
  readonly settings?: SharedSettings | undefined;
  /** The proxies that should be running. Absent until the first has started. See proxy-roster.ts. */
  readonly proxies?: readonly string[] | undefined;
  /** A member or proxy that lacks one of these features refuses to start. See software.ts. */
  readonly requiredFeatures?: readonly string[] | undefined;
  /** Absent if the cluster has never had an archive. */
  readonly archive?: ArchiveSpec | undefined;
  /**
   * The ID of a multi-machine cluster. It distinguishes the cluster from others that were created from the same data.
   */
  readonly id?: string | undefined;
  /**
   * Present if the store was lost and then recovered from a member's copy of the state. The value is the term recorded
   * in that copy. See `failover/store-recovery.ts`.
   */
  readonly recoveredFromTerm?: number | undefined;
  /**
   * The timeline that the last in-place restore of a multi-machine cluster began. Data on a lower timeline takes no
   * part in elections. See `failover/operations/restore.ts`.
   */
  readonly restoredTimeline?: number | undefined;
  /**
   * The standby leader's WAL when this cluster was promoted. Timeline numbers up to `lastTimeline` come from two
   * clusters, so a member can have a higher one than that leader, and still lack its writes.
   */
  readonly promotedFrom?:
    | {
        readonly wal: WalPositionJson;
        readonly lastTimeline: number;
        /** True if the operator forced the promotion, so that the source may have had later commits. */
        readonly mayLackCommits?: boolean | undefined;
      }
    | undefined;
  /**
   * Which generation of the passwords and API token in secrets.json is in use. Each rotation adds a generation. Absent
   * means 0.
   */
  readonly secretsGeneration?: number | undefined;
  readonly history: readonly TermRecord[];
}

export type CollationLibrary = 'libc' | 'icu';
export type CollationVersions = { readonly [Name in CollationLibrary]?: string | undefined };

/** The versions with which the indexes were built. For a missing one, as after a restore, the catalog is asked. */
export interface IndexCollations extends CollationVersions {
  /** The end of the last rebuild. */
  readonly rebuilt?: { readonly timeline: number; readonly lsn: string } | undefined;
}

/** Understudy's own settings that hold for the whole cluster, as text by key. */
export interface SharedSettings {
  /** Increases with each change. */
  readonly version: number;
  /** The values of `config set`, which take precedence. */
  readonly values: Readonly<Record<string, string>>;
  /** The values that were taken from the members' configuration files. They outlast those files. */
  readonly adopted?: Readonly<Record<string, string>> | undefined;
}

export interface PendingCreation {
  /** True if the cluster is meant to start empty. False if a member has been given its data. */
  readonly initdb: boolean;
  /**
   * The number of members that must report before there is a first primary. A member that has not reported may have the
   * data of a cluster whose store was lost.
   */
  readonly members: number;
}

export interface ArchiveSpec {
  /**
   * Distinguishes this cluster's archive from the archive of a cloned cluster, which has the same system identifier.
   */
  readonly id: string;
  /** A directory or `s3://bucket/prefix`, or null if archiving is turned off. */
  readonly to: string | null;
  /** The path of the key file, for processes whose settings name none. Absent if backups are not encrypted. */
  readonly keyFile?: string | undefined;
  /** Set once anything has been archived. From then on, finding nothing at `to` means that the archive was lost. */
  readonly begun?: true | undefined;
  /** When a major upgrade or its rollback last changed the cluster's system identifier. */
  readonly systemSinceMs?: number | undefined;
}

export interface DurabilitySettings {
  readonly mode: 'quorum' | 'async';
  /** In `quorum` mode, the number of replicas that must have a commit before it is acknowledged. */
  readonly acks: number;
  /**
   * What the primary does in `quorum` mode when no replica is left: `continue` without synchronous replication, or
   * `block` writes. Read it with `blocksWhenAlone`.
   */
  readonly whenAlone: 'continue' | 'block';
  /**
   * True if the setting is `auto`. `whenAlone` is then `continue` on one machine and `block` on several, and a version
   * that does not know this field follows that value. Absent in a cluster that has never had this default.
   */
  readonly isWhenAloneAuto?: boolean | undefined;
  /**
   * Which replicas may acknowledge commits. With `other-zones`, only replicas outside the primary's zone qualify; if
   * there are no such replicas, any replica qualifies.
   */
  readonly acksFrom: 'any-zone' | 'other-zones';
  /** In `async` mode, a replica that lags by more than this is not promoted automatically. */
  readonly maxLossBytes: number;
}

/**
 * A member's description of its own state, published at every heartbeat. Reports are not subject to compare-and-swap,
 * and each receiver measures their age on its own clock.
 */
export interface MemberReport {
  readonly id: MemberId;
  /** Increases with each report of one agent process. */
  readonly sequence: number;
  /**
   * The highest term that the member has promised (voted in). The member accepts no WAL from the primary of a lower
   * term.
   */
  readonly promisedTerm: number;
  /** System identifier of the member's data directory, in decimal. */
  readonly systemId: string | null;
  readonly server: ServerReport;
  readonly operation: MemberOperation | null;
  /** While the server starts, or awaits the end of its promotion: the time since it last made progress. */
  readonly noProgressMs?: number;
  /** Set while the agent often has to wait for a CPU. */
  readonly isOverloaded?: true;
  /** How many of the server's processes have recently waited for a CPU or a disk, on average. Absent if few have. */
  readonly waitingProcesses?: number;
  readonly postmasterPid: number | null;
  /** server_version_num of the running server, or null if it is unknown. */
  readonly serverVersion: number | null;
  /**
   * The start time of the postmaster by the server's wall clock. It identifies one run of the server. Reports from
   * older Understudy versions lack this field and the other optional fields.
   */
  readonly startedAtMs?: number | null;
  /** server_version_num of the binaries that the next start will use. */
  readonly installedVersion?: number | null;
  /** The running server's libraries. Null until the agent has asked this run of the server. */
  readonly collations?: CollationVersions | null;
  /** The libraries that some database uses. The agent finds out only if its versions are not those of the indexes. */
  readonly usedLibraries?: readonly CollationLibrary[];
  /** The shared libraries that the databases need. Only the primary reports them, once it has read its databases. */
  readonly neededLibraries?: readonly string[];
  /** Those of the primary's `neededLibraries` that this machine lacks. Absent if there are none. */
  readonly missingLibraries?: readonly string[];
  /** Settings whose new values take effect only after a restart. */
  readonly pendingRestart?: readonly string[];
  /** The `version` of the cluster's settings that the running server has loaded. */
  readonly settingsVersion?: number;
  /**
   * The store has each change that ALTER SYSTEM made on this primary before this time, by its machine's wall clock. The
   * value grows ever more rarely after a change, and is 0 until the member has been the primary.
   */
  readonly settingsStoredUntilMs?: number;
  /** The cluster's settings that have changed since the server last started. Absent if there are none. */
  readonly untriedSettings?: readonly string[];
  /** Set if the server started only with the previous values of these settings. `cause` is PostgreSQL's message. */
  readonly rolledBack?: { readonly names: readonly string[]; readonly cause: string };
  /** The `version` of the cluster's access rules that the server's pg_hba.conf has. */
  readonly accessVersion?: number;
  /** A digest of the lines in pg_hba.conf that Understudy does not manage. */
  readonly hbaDigest?: string;
  /**
   * The server's settings that affect the results of queries and are not at their built-in default. Each value is a
   * digest, because an application's own settings may be secret. It is empty for a setting that a loaded extension
   * declares as not affecting results. Absent until the agent has read them.
   */
  readonly resultSettings?: Readonly<Record<string, string>>;
  /**
   * The settings because of which this server may acknowledge commits too early, or may have done so before it crashed.
   * Absent if there are none. See `failover/replication/protection.ts`.
   */
  readonly unsafeSettings?: readonly string[];
  /** Roles and databases with a lowered synchronous_commit, as in `role batch (off), and 3 more`. Absent if none. */
  readonly unsafeCommitDefaults?: string;
  /** Set if `hot_standby_feedback` is off. */
  readonly lacksFeedback?: true;
  /** The server's values of the settings that must be at least as high on a replica as on its primary. */
  readonly limits?: HotStandbySettingValues | null;
  /** Set on a primary that accepts writes: an LSN that lies after all WAL records that the primary wrote at startup. */
  readonly openLsn?: Lsn | null;
  /**
   * On a promoted primary: a transaction ID (xid8, in decimal) above that of every commit received before the
   * promotion. Transactions of the previous primary with this or a higher ID certainly did not commit. For lower IDs,
   * pg_xact_status() on this server gives the outcome. Null or absent if unknown.
   */
  readonly xidBoundary?: string | null;
  /**
   * On a promoted primary: a transaction ID (xid8, in decimal) below which only the agent has had transactions since
   * the promotion. It can grow while the agent advances the sequences. Null or absent if unknown.
   */
  readonly firstOpenXid?: string | null;
  /** On a promoted primary, during the advance of its sequences and for a while after it. */
  readonly agentXids?: AgentXids;
  /**
   * Set while the primary may be used in `term`, except to write to a database whose sequences are not advanced yet.
   * `openTerm` stays null meanwhile, up to a time limit, so that routers of older versions wait for all databases.
   */
  readonly sequenceAdvance?: SequenceAdvanceProgress & { readonly term: number };
  /**
   * Set if this server exited while it was the primary, and was then restarted as the primary. Null or absent
   * otherwise, or if unknown.
   */
  readonly restart?: PrimaryRestart | null;
  /**
   * The term in which this primary may accept writes, or null if it may not accept any yet. After each start of the
   * postmaster, the agent sets this field only once `rule.acks` synchronous standbys have flushed all of the primary's
   * earlier WAL. The primary's earlier commits can then no longer be lost.
   */
  readonly openTerm: number | null;
  /**
   * In a standby cluster: the member's latest observation of the source cluster (the cluster that is being replicated).
   */
  readonly source?: SourceClusterReport | null;
  /** On a replica: the position from which its WAL is complete. Absent until the agent has looked. */
  readonly oldestWalLsn?: Lsn;
  /** Codes of the alarms that this member has raised and that need an operator. */
  readonly alarms: readonly string[];
  /** The details for the message of each alarm, by code. Absent if there are no alarms. */
  readonly alarmDetails?: Readonly<Record<string, Readonly<Record<string, string | number | boolean | null>>>>;
  /** Why the last attempt to start, rewind or copy the server failed. Absent once the server works. */
  readonly failure?: string;
  /**
   * Problems that the agent found on its server, as alarm codes with PostgreSQL's message. Absent if there are none.
   */
  readonly findings?: readonly ServerProblem[];
  /**
   * Set if the member's data is known to be corrupt. The member receives no reads, and its data is replaced by a new
   * copy.
   */
  readonly isDamaged?: true;
  /** Set if a whole database may be silently wrong (`findWrongDatabaseCopy`). The member votes, but is not promoted. */
  readonly wrongCopy?: string;
  /**
   * Set if the cluster was paused in the last cluster state that this agent received. While the cluster is paused, the
   * agent does not kill its primary after losing contact with the store for longer than `leaseMs`.
   */
  readonly isPaused?: true;
  /**
   * How long the member's disk has been full; absent if it has free space. The server keeps running, and only
   * operations that need space fail.
   */
  readonly diskFullForMs?: number;
  /** Why one of the member's disks takes no writes, whether or not the server runs. A full disk does not count. */
  readonly diskFailure?: string;
  /** The age of the last test write that showed the member's disks to work. */
  readonly diskVerifiedAgoMs?: number;
  /** True if the primary's agent is silent, and this member's test commit on the primary has timed out. */
  readonly primaryCommitHangs?: boolean;
  /** On a replica: the reader for which replay waits. */
  readonly replayBlocker?: ReplayBlocker;
  /** On a replica: the backends that the agent is about to terminate, or just has, so that replay can continue. */
  readonly cancelledReaders?: CancelledReaders;
  /** On a primary: a position after the last commit that was seen to wait for blocked replay, as with remote_apply. */
  readonly awaitedReplayLsn?: Lsn;
  /**
   * Which other members this replica can connect to. Replicas probe each other only while one of them has lost contact
   * with the primary; at other times this field is null or absent.
   */
  readonly sight?: PeerReachability | null;
  /** Time since the member last received a response from the store, measured when this report was sent. */
  readonly unansweredMs?: number;
  /**
   * Set while the member is idle and reports less often. The next report is then due after the heartbeat interval plus
   * this delay, or earlier if something happens.
   */
  readonly idleExtensionMs?: number;
  /** Set by the receiver on the result of `createUnreadableReport`. */
  readonly isUnreadable?: true;
}

/** Returns the term in which routers may use the report's server as the primary, or null if there is none. */
export const getConfirmedTerm = (report: MemberReport): number | null =>
  report.openTerm ?? report.sequenceAdvance?.term ?? null;

/**
 * Returns what an agent gets in place of a report that does not fit the schema. That report has renewed its sender's
 * lease, so it must not count as silence. It shows neither a vote, nor data, nor a failure that justifies an election.
 */
export function createUnreadableReport(id: MemberId): MemberReport {
  return {
    id,
    isUnreadable: true,
    sequence: 0,
    promisedTerm: 0,
    systemId: null,
    server: { kind: 'unresponsive', was: 'replica', forMs: 0 },
    noProgressMs: 0,
    operation: null,
    postmasterPid: null,
    serverVersion: null,
    openTerm: null,
    alarms: [],
  };
}

export interface CancelledReaders {
  readonly pids: readonly number[];
  /** Why replay could not wait for the latest of them, as a clause. */
  readonly reason: string;
}

/**
 * Describes a server that exited while it was the primary, and was then restarted as the primary. Its unflushed WAL is
 * lost, so the transaction IDs in that WAL will be reused.
 */
export interface PrimaryRestart {
  /** Identifies the previous run of the server: the `startedAtMs` of the postmaster that exited. */
  readonly before: number;
  /** The lowest transaction ID (xid8, in decimal) that the server had no record of after the restart. */
  readonly xidBoundary: string;
}

/** Identifies a crash of a primary. Every start of a server writes a checkpoint, so no two crashes are equal. */
export interface CrashRestart {
  readonly timeline: number;
  /** The position of the crashed server's last checkpoint, as text. */
  readonly checkpointLsn: string;
}

/** The oldest session that holds back a replica's replay. */
export interface ReplayBlocker {
  readonly pid: number;
  /** False if this is only the most likely session. PostgreSQL names the session only in a conflict over a lock. */
  readonly isCertain: boolean;
  readonly role: string;
  /** The age of its transaction. */
  readonly ageMs: number;
  /** Its current or last statement, without constants. The API shows it only to requests with the token. */
  readonly statement?: string | undefined;
}

/** A problem that an agent found on its server. */
export interface ServerProblem {
  /** The alarm code for the problem. */
  readonly code: string;
  /** The text of PostgreSQL's error message. */
  readonly words: string;
}

/**
 * The results of a replica's attempts to connect to the other members' servers. A member with mixed results appears in
 * none of the lists.
 */
export interface PeerReachability {
  /** Time since the last message from this term's primary, on the monotonic clock. */
  readonly silentMs: number;
  /** Members whose server accepted a connection. */
  readonly reached: readonly MemberId[];
  /** Members whose machine refused the connection. */
  readonly refused: readonly MemberId[];
  /** Members whose machine did not respond several times in a row. */
  readonly lost: readonly MemberId[];
}

/**
 * A server's values of `HOT_STANDBY_SETTINGS`, by setting name. Each value must be at least as high on a replica as on
 * its primary.
 */
export interface HotStandbySettingValues {
  readonly running: Readonly<Record<string, number>>;
  /** The values in the configuration files, which the next start will use. */
  readonly configured: Readonly<Record<string, number>>;
}

/**
 * A long-running operation of a member's agent. While one is in progress, the failover logic starts no other work on
 * that member, but can still promise a new term or fence (kill) the server.
 */
export type MemberOperation =
  | { readonly kind: 'initdb' | 'starting' | 'promoting' | 'rewinding' | 'stopping' | 'reconfiguring' }
  /** The clone needs no other server's WAL before `receivedLsn`. */
  | ({ readonly kind: 'cloning'; readonly receivedLsn?: Lsn } & CopyProgress);
