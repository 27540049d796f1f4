// The JSON types of the HTTP API, shared with the CLI and the dashboard. Their field names are a public interface.
// `npm run docs -- reference` generates response-schemas.json from them, for the OpenAPI document.

import type { ActivityResponse, IndexUsage, StopResult } from '@understudy/core/activity';
import type { ArchiveStatus } from '@understudy/core/archive';
import type {
  ClusterEvent,
  ErrorCode,
  FailoverTiming,
  MajorUpgrade,
  MemberId,
  PrimaryChange,
  ReplayBlocker,
  TermRecord,
} from '@understudy/core/cluster';
import type { LogicalSlotRisk } from '@understudy/core/failover';

import type { CapacityLimit, FullRouter, ReadSummary, RouterTraffic } from '@understudy/core/routing';

export type { ArchiveStatus } from '@understudy/core/archive';
export type { PrimaryReadReason, RoutedStatement, StatementSample } from '@understudy/core/routing';

/** @asType integer */
type Integer = number;

/** The bodies of all JSON responses, keyed by their names in the OpenAPI document. */
export interface ApiResponses {
  readonly Status: StatusDocument;
  readonly Events: EventsResponse;
  readonly History: TermHistoryResponse;
  readonly Load: ResourceUsageResponse;
  readonly Samples: StatusSamplesResponse;
  readonly Plan: OperationPlanResponse;
  readonly Health: HealthResponse;
  readonly Url: ConnectionUrlResponse;
  readonly Access: { readonly rules: string | null };
  readonly Settings: SettingsResponse;
  readonly Activity: ActivityResponse;
  readonly StoppedClients: StopResult;
  readonly StatementStatistics: StatementStatisticsResponse;
  readonly IndexStatistics: IndexStatisticsResponse;
  readonly Tour: TourStatus;
  readonly TourChapter: TourChapter;
  readonly OperationResult: OperationResult;
  readonly Apply: ApplyResult;
  readonly Error: ErrorResponse;
}

/**
 * The output of `status --json` and GET /status. In schema 1, fields may be added but never renamed. LSNs are in
 * PostgreSQL's text format.
 */
export interface StatusDocument {
  readonly schema: 1;
  readonly cluster: string;
  /** The cluster's overall health. */
  readonly verdict: 'healthy' | 'degraded' | 'no-primary';
  /** True if the router and all members are working. The verdict is `healthy` if there is also no alarm. */
  readonly ready: boolean;
  /** A summary for operators, which names any problem first. */
  readonly summary: string;
  /** The election term, which increases with each change of primary. */
  readonly term: Integer;
  readonly primary: MemberId | null;
  /** Since when, and why, `primary` has its role. `restartedAtMs` is the last restart of its PostgreSQL since then. */
  readonly primarySince?: (PrimaryChange & { readonly restartedAtMs: number | null }) | undefined;
  /** Present while clients that bypass the routers should wait for a new primary to advance its sequences. */
  readonly advancesSequences?: true | undefined;
  readonly paused: boolean;
  readonly durability: {
    readonly mode: 'quorum' | 'async';
    /** Number of standbys that must acknowledge each commit. */
    readonly acks: Integer;
    /** The members that are synchronous standbys. */
    readonly cohort: readonly MemberId[];
    /** True if the servers report that acknowledged commits survive the loss of the primary. */
    readonly protected: boolean;
    /** A clause that says why `protected` is false although `acks` is above 0. */
    readonly doubt?: string | undefined;
    /** The roles and databases whose default synchronous_commit gives up the protection, as in `role batch (off)`. */
    readonly exceptions?: string | undefined;
    /** Present while commits hang, because too few synchronous standbys are streaming. */
    readonly blocked?: true | undefined;
  };
  /** On several machines: the names of the members and proxies, by their version of Understudy. */
  readonly versions?: Readonly<Record<string, readonly string[]>> | undefined;
  /** Present while the configuration file has settings that are invalid or not in effect. */
  readonly settingsWarning?: string | undefined;
  /** Why an operation that is due (`restart`, `upgrade` or `confirm-upgrade`) would be refused now, by operation. */
  readonly refusals?: Readonly<Record<string, string>> | undefined;
  /** The latest major upgrade, if there has been one. */
  readonly majorUpgrade?: MajorUpgradeStatus | undefined;
  readonly endpoints: { readonly router: string; readonly http: string };
  readonly members: readonly MemberStatus[];
  readonly router: RouterStatus;
  /** Where the recent reads of all routers ran. Absent until a router has reported. */
  readonly reads?: ReadStatus | undefined;
  /** The resource that has limited the throughput in the last few seconds. Absent if none is saturated. */
  readonly limit?: CapacityLimit | undefined;
  /** Present only in a standby cluster. */
  readonly standby?: StandbyStatus | undefined;
  /** Present on several machines while `backups.to` names neither a place nor `none`. */
  readonly isArchiveUnset?: true | undefined;
  /** Present only if WAL and base backups are archived. */
  readonly archive?: ArchiveStatus | undefined;
  /**
   * The primary's valid logical slots, and whether a change of the primary would keep them. Absent if there are none.
   */
  readonly logicalSlots?: readonly LogicalSlotStatus[] | undefined;
  /** Conditions that need an operator's decision. */
  readonly alarms: readonly { readonly member: MemberId; readonly code: string; readonly message: string }[];
  readonly supervisorPid: Integer;
  readonly dataDirectory: string;
}

/** A logical slot survives if it would exist on every member that can be elected. */
export interface LogicalSlotStatus extends LogicalSlotRisk {
  readonly survivesSwitchover: boolean;
  readonly survivesFailover: boolean;
}

/** GET /load: resource usage of the servers and the disk, with warnings. */
export interface ResourceUsageResponse {
  readonly warnings: readonly ResourceWarning[];
  readonly disk: { readonly freeBytes: Integer; readonly sizeBytes: Integer } | null;
  readonly members: readonly MemberResourceUsage[];
  readonly certificates: readonly { readonly file: string; readonly endsAtMs: number }[];
  readonly etcd: readonly {
    readonly name: string;
    readonly role: 'leader' | 'follower' | 'none';
    readonly databaseBytes: Integer | null;
  }[];
}

/** A condition that is harmless now, but will stop or slow down the cluster unless an operator acts. */
export interface ResourceWarning {
  /** Such as `disk-fills`. Another version may have other codes. */
  readonly code: string;
  /** A heading of a few words. */
  readonly title: string;
  /** Null if the warning does not concern a single member. */
  readonly member: MemberId | null;
  readonly message: string;
}

export interface MemberResourceUsage {
  readonly id: MemberId;
  readonly databaseBytes: Integer;
  readonly walBytes: Integer;
  readonly sessions: Integer;
  readonly sessionsLimit: Integer;
  /** Number of sessions that are waiting for a lock. */
  readonly blocked: Integer;
  readonly longestTransactionMs: number;
  /** The highest transaction ID age among the member's databases. */
  readonly transactionIdAge: Integer;
}

/** The replication state of a standby cluster, which replicates from another cluster (the source). */
export interface StandbyStatus {
  /** Addresses of the source's servers. */
  readonly source: string;
  /** The member that streams from the source, or null if none has been chosen yet. */
  readonly leader: MemberId | null;
  /** The source server that the leader streams from, or null if it is not streaming. */
  readonly streamsFrom: string | null;
  /** The role of the `streamsFrom` server in the source cluster. */
  readonly streamsFromRole: 'primary' | 'replica' | null;
  /** How many bytes the leader's replay is behind the last observed position of the source. Null if unknown. */
  readonly lagBytes: Integer | null;
  /** The leader's replay lag behind the source, in milliseconds. Null if unknown. */
  readonly lagMs: number | null;
  /** Time since any member last reached a server of the source. Null if no member reports having reached one. */
  readonly sourceSeenMs: number | null;
  /** Commit time of the last transaction that the leader replayed, by the source's wall clock. */
  readonly lastCommitAtMs: number | null;
}

export interface MemberStatus {
  readonly id: MemberId;
  readonly role: 'primary' | 'replica' | 'none';
  readonly state: 'running' | 'starting' | 'cloning' | 'rewinding' | 'stopped' | 'unreachable' | 'failed' | 'unknown';
  readonly host: string;
  readonly port: Integer;
  /** The zone from the member's configuration file, if it names one. */
  readonly zone?: string | undefined;
  readonly postmasterPid: Integer | null;
  readonly timeline: Integer | null;
  readonly receiveLsn: string | null;
  readonly replayLsn: string | null;
  readonly lagBytes: Integer | null;
  readonly lagMs: number | null;
  /** Lag of each replication stage as seen by the primary. Absent if the primary does not stream to this member. */
  readonly lagStages?: ReplicationLagByStage | undefined;
  /** Present if an operator has paused replay. The replica then serves no reads. */
  readonly replayPaused?: true | undefined;
  /** Present while replay waits for a reader. The replica still receives WAL and acknowledges commits. */
  readonly replayBlocker?: ReplayBlocker | undefined;
  /** The running PostgreSQL version, such as 18.4. Absent while unknown. */
  readonly version?: string | undefined;
  /** The PostgreSQL version that will run after the next restart. Absent if it equals the running version. */
  readonly installedVersion?: string | undefined;
  /** Set on a replica that does not stream, takes no reads, or should be a synchronous standby and is not. */
  readonly catchingUp?: true | undefined;
  /** Settings that are pending a restart. Absent if there are none. */
  readonly pendingRestart?: readonly string[] | undefined;
  /** The configured apply delay. Present only for a delayed replica. */
  readonly applyDelayMs?: number | undefined;
  /** Present while a test makes this replica replay each commit this many milliseconds late. */
  readonly simulatedLagMs?: number | undefined;
  /**
   * Present only for a cascading replica. `upstream` is the member that the replica is configured to stream from.
   * `from` is the member that it streams from now, or null if it is not streaming.
   */
  readonly cascade?: { readonly upstream: MemberId; readonly from: MemberId | null } | undefined;
  /**
   * Present on the standby leader: the one member of a standby cluster that streams from the source cluster. The other
   * members stream from the standby leader.
   */
  readonly standbyLeader?: true | undefined;
  /** True if the member is one of the synchronous standbys. */
  readonly inCohort: boolean;
  /** Progress of a running clone. `totalBytes` is null if the primary has not reported a size. */
  readonly copied?: { readonly bytes: Integer; readonly totalBytes: Integer | null } | undefined;
  /** The WAL file that a starting server is replaying, if known. */
  readonly replaying?: string | undefined;
  /** The current activity with its progress, if the member is neither running nor stopped. */
  readonly detail: string | null;
  /** Why the last attempt to start, rewind or copy the server failed. Absent once the server works. */
  readonly failure?: string | undefined;
  readonly agentPid: Integer | null;
}

/**
 * Lag at each stage of replication: sent by the primary, then written, flushed and replayed by the replica. Null means
 * not known yet.
 */
export interface ReplicationLagByStage {
  readonly sent: ReplicationStageLag | null;
  readonly written: ReplicationStageLag | null;
  readonly flushed: ReplicationStageLag | null;
  readonly replayed: ReplicationStageLag | null;
}

export interface ReplicationStageLag {
  readonly bytes: Integer;
  readonly ms: number;
}

/** The reasons have examples only if the request has the token. */
export interface ReadStatus extends ReadSummary {
  /** Present while the cluster is busy and its replicas get almost no reads. It does not affect the verdict. */
  readonly warning?: string | undefined;
}

export interface RouterStatus {
  readonly clients: Integer;
  /** Number of reads that each member has served. */
  readonly reads: Readonly<Record<MemberId, Integer>>;
  readonly writes: Integer;
  /** Statements that are currently waiting for a primary or for a sufficiently fresh replica. */
  readonly held: Integer;
  readonly pid: Integer | null;
  /** One sentence for each router that is starting or does not respond. Absent if all routers serve clients. */
  readonly outages?: readonly string[] | undefined;
  /** Names a router's certificate that expires soon. */
  readonly expiringCertificate?: string | undefined;
  /** The cause of the alarm `router-full`. Absent in the sum over a cluster's proxies. */
  readonly full?: FullRouter | undefined;
  /** The router's other statistics. Absent until the router has sent its first report. */
  readonly traffic?: RouterTraffic | undefined;
}

/**
 * The JSON response of GET /events, oldest event first. In the server-sent events format, each event is one message
 * with the same fields, and the event's `id` can be sent as Last-Event-ID to resume.
 */
export interface EventsResponse {
  readonly events: readonly ClusterEvent[];
}

/** GET /history: one record for each elected primary, describing its election, oldest first. */
export interface TermHistoryResponse {
  readonly terms: readonly TimedTermRecord[];
}

export interface TimedTermRecord extends TermRecord {
  readonly timing: FailoverTiming;
}

/**
 * The part of a status document that is kept for charts. Statement counters are cumulative since the router process
 * (`routerPid`) started.
 */
export interface StatusSample {
  readonly atMs: number;
  readonly primary: string | null;
  readonly routerPid: Integer | null;
  readonly writes: Integer;
  readonly reads: Readonly<Record<string, Integer>>;
  /** See `RouterTraffic`. */
  readonly sharedReads?: Integer | undefined;
  readonly lag: Readonly<Record<string, { readonly bytes: Integer | null; readonly ms: number | null }>>;
}

/** GET /samples: one sample per second for the last few minutes, oldest first. */
export interface StatusSamplesResponse {
  readonly samples: readonly StatusSample[];
}

/** GET /url, which requires the token. */
export interface ConnectionUrlResponse {
  readonly url: string;
}

/** GET /plan: what an operation would do now, or why it would be refused. */
export interface OperationPlanResponse {
  readonly allowed: boolean;
  /** The member that would become the primary or be removed. Null if that is not known in advance. */
  readonly member: MemberId | null;
  /** The steps in order. Empty if the operation would be refused. */
  readonly steps: readonly string[];
  /** Null if the operation is allowed. */
  readonly refusal: ErrorBody | null;
  /**
   * The entries of `steps` that warn of data that a change of primary would lose or leave behind. Absent if there are
   * none.
   */
  readonly losses?: readonly string[] | undefined;
}

/** An error from the error catalogue, as it appears in HTTP responses and `--json` output. */
export interface ErrorBody {
  readonly code: ErrorCode;
  readonly message: string;
  /** Advice for the user on how to resolve the error. */
  readonly action: string;
  readonly details: Readonly<Record<string, string | number>>;
}

/** The body of every error response. */
export interface ErrorResponse {
  readonly error: ErrorBody;
}

/** The body of a health check's response. The status code carries the result: 200 for pass, 503 for fail. */
export interface HealthResponse {
  readonly member: MemberId | null;
  readonly role: MemberStatus['role'] | null;
  readonly state: MemberStatus['state'] | null;
  readonly timeline: Integer | null;
  readonly lagBytes: Integer | null;
  /** The reason for the result. */
  readonly message: string;
}

/** GET /tour: the current state of the guided tour. */
export interface TourStatus {
  readonly state: 'off' | 'starting' | 'on' | 'stopping';
  /** Statistics of the sample blog's readers and writer. Null while they are not running. */
  readonly workload: TourWorkloadStats | null;
  readonly chapters: readonly TourChapter[];
}

export interface TourWorkloadStats {
  readonly readsPerSecond: number;
  readonly writesPerSecond: number;
  /** Reads since the tour started. */
  readonly reads: Integer;
  /** Acknowledged writes. */
  readonly writes: Integer;
  /** Statements that failed or lost their connection. */
  readonly failed: Integer;
  readonly lastFailure: string | null;
}

export interface TourChapter {
  readonly id: string;
  readonly title: string;
  /** The concept that the chapter teaches, in two or three sentences. */
  readonly idea: string;
  /** Describes what the chapter does to the cluster. */
  readonly doing: string;
  readonly state: 'ready' | 'running' | 'done' | 'failed';
  /** The measurements, in the order in which they were taken. */
  readonly findings: readonly TourMeasurement[];
  /** States what these measurements show. Null until the chapter is done. */
  readonly conclusion: string | null;
  /** The error that ended the chapter early, if any. */
  readonly failure: ErrorBody | null;
  /** The multiple-choice question that the chapter asks the user. */
  readonly question: string;
  /** The possible answers to the question. */
  readonly choices: readonly string[];
  /** The zero-based index of the correct entry in `choices`. */
  readonly right: Integer;
  /** Explains the correct answer. */
  readonly answer: string;
}

export interface TourMeasurement {
  readonly label: string;
  readonly value: string;
}

/** The response of GET /settings. */
export interface SettingsResponse {
  /** The settings that were made for all members, with `understudy config set` or ALTER SYSTEM. */
  readonly cluster: Readonly<Record<string, string>>;
  /** `settings` is null if the member's server did not respond. */
  readonly members: readonly { readonly id: MemberId; readonly settings: readonly MemberSetting[] | null }[];
  /** Understudy's own settings in each running process, by its name. */
  readonly processes: Readonly<Record<string, ProcessSettings>>;
}

/** Understudy's own settings in one process. */
export interface ProcessSettings {
  /** `all` is `understudy up`, which runs the members and the router. */
  readonly role: 'all' | 'members' | 'routers';
  /** Counts the changes by `config set` that the process has applied. */
  readonly version: number;
  /** A setting that is absent has its default. */
  readonly values: Readonly<Record<string, ProcessSetting>>;
  /** The settings that must agree, as far as the process's own configuration names them. */
  readonly named: Readonly<Record<string, string>>;
  /** Why the process keeps its previous settings, or null. */
  readonly problem: string | null;
}

export interface ProcessSetting {
  /** Set if a restart of the process would change the value. */
  readonly awaitsRestart?: true | undefined;
  /** The value in force, or null if this kind of process does not use the setting. */
  readonly value: string | null;
  /**
   * `default`, `file`, `environment`, `flag`, `config set`, or `cluster` for what the cluster state has held before.
   */
  readonly source: string;
  /** The value in the process's configuration, if that is not in force. */
  readonly configured?: string | undefined;
}

/** The value that a server gives to a session whose role and database have none of their own. */
export interface MemberSetting {
  readonly name: string;
  readonly value: string;
  /** The name of the file that sets it, or else pg_settings.source, such as `default`. */
  readonly source: string;
  readonly isPendingRestart: boolean;
  /** True if a replica gets no reads while its value differs from the primary's. */
  readonly affectsResults: boolean;
  /** True for values that only describe the server, such as server_version. */
  readonly isReadOnly: boolean;
}

export type StatementOrder = 'totalMs' | 'calls' | 'meanMs';

/** The response of GET /statement-statistics. */
export interface StatementStatisticsResponse {
  readonly statements: readonly StatementStatistics[];
  /** The members whose statistics could not be read, and are therefore not in the sums. */
  readonly missingMembers: readonly MemberId[];
}

/** One statement of pg_stat_statements, added up over the members. */
export interface StatementStatistics {
  readonly query: string;
  readonly database: string;
  readonly role: string;
  readonly calls: Integer;
  /** Execution time, without planning. */
  readonly totalMs: number;
  readonly meanMs: number;
  readonly rows: Integer;
  readonly callsByMember: Readonly<Record<MemberId, Integer>>;
}

/** The response of GET /index-statistics. */
export interface IndexStatisticsResponse {
  readonly indexes: readonly IndexUsage[];
  /** The members whose statistics could not be read. While there is one, no index is called unused. */
  readonly missingMembers: readonly MemberId[];
}

/** The result of a successful operation. Refusals and failures are thrown as `UnderstudyError`. */
export interface OperationResult {
  /** Describes the result in one sentence. */
  readonly message: string;
  readonly member: MemberId | null;
  /** The term (election epoch) when the operation finished, or null if the cluster has none yet. */
  readonly term: Integer | null;
}

/** The response of POST /apply. The cluster was seen to match the file if nothing remains. */
export interface ApplyResult {
  /** What was done, or what a dry run would do. */
  readonly changes: readonly string[];
  /** The steps that are left, each with its failure. */
  readonly remaining: readonly string[];
  /** What the cluster has beyond the file, and was left alone. */
  readonly notes: readonly string[];
}

export interface MajorUpgradeStatus extends Pick<MajorUpgrade, 'step' | 'from' | 'to' | 'warnings' | 'failure'> {
  /** The members that have not completed the step. */
  readonly pending: readonly string[];
  /** The members that keep the old data for a rollback. */
  readonly fallbacks?: readonly string[] | undefined;
}

/** Returns true if commits wait for no standby although the durability asks for one, and the cluster has replicas. */
export const awaitsFirstStandby = ({ durability, members }: StatusDocument): boolean =>
  durability.mode === 'quorum' && durability.acks === 0 && members.length > 1;
