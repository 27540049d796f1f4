// The interface between the HTTP API and the running cluster. The API depends only on `ClusterFacade`, so tests and the
// dashboard's development server can supply a fake.

import type { ActivityResponse, ClientFilter, StopRequest, StopResult } from '@understudy/core/activity';
import type { ClusterEvent, ClusterState, MemberId, SettingChanges } from '@understudy/core/cluster';
import type { OperationPlan, OperationRequest } from '@understudy/core/failover';
import type { StatementSample } from '@understudy/core/routing';
import type { ServerStatistics } from '@understudy/postgres/instance';
import type { EtcdNodeStatus } from '@understudy/store/etcd';
import type {
  ApplyResult,
  IndexStatisticsResponse,
  OperationResult,
  SettingsResponse,
  StatementOrder,
  StatementStatisticsResponse,
  StatusDocument,
  StatusSample,
  TourChapter,
  TourStatus,
} from './types.ts';

export type { OperationRequest };

/** The result of an operation's dry run. */
export interface OperationPlanWithWarnings extends OperationPlan {
  /** Sentences about what the operation would lose or leave behind. */
  readonly warnings: readonly string[];
}

export type { OperationResult };

/** Resource usage of the cluster's servers and of this machine. */
export interface ClusterResourceUsage {
  /** Resource usage by member. Members that did not respond are omitted. */
  readonly members: ReadonlyMap<MemberId, ServerStatistics>;
  /** Space on the data directory's file system. Null if the operating system does not report it. */
  readonly disk: { readonly freeBytes: number; readonly sizeBytes: number } | null;
  /** The expiry times of this machine's TLS certificates. */
  readonly certificates: readonly CertificateExpiry[];
  /** The status of each etcd node. Empty if the cluster runs without etcd. */
  readonly etcd: readonly EtcdNodeStatus[];
}

export interface CertificateExpiry {
  readonly file: string;
  readonly endsAtMs: number;
}

/** Everything that the HTTP API, and through it the CLI and the dashboard, can request from a running cluster. */
export interface ClusterFacade {
  status(): StatusDocument;
  /** Returns the status samples of the last few minutes, oldest first. */
  statusSamples(): readonly StatusSample[];
  state(): ClusterState;
  /** Returns up to `limit` events with an ID above `afterId`, oldest first. Older events may have been dropped. */
  eventsAfter(afterId: number, limit: number): readonly ClusterEvent[];
  subscribe(listener: (event: ClusterEvent) => void): () => void;
  /** Delivers samples of routed statements until the returned function is called. */
  watchStatements(listener: (sample: StatementSample) => void): () => void;
  /** Performs the operation and waits up to `timeoutMs` for its result. Throws `UnderstudyError`. */
  perform(request: OperationRequest, timeoutMs: number): Promise<OperationResult>;
  /** The dry run of `perform`: changes nothing, and throws the error with which `perform` would be refused now. */
  plan(request: OperationRequest): Promise<OperationPlanWithWarnings>;
  readonly tour: TourController;
  readonly settings: SettingsController;
  readonly access: AccessController;
  readonly activity: ActivityController;
  readonly extensions: ExtensionsController;
  readonly declarations: DeclarationsController;
  readonly testing: TestingController;
  /** The bearer token that operations require. */
  readonly token: string;
  /**
   * Returns a connection URL with the superuser's stored password. The URL for `router` points to the proxy. The URLs
   * for `primary` and `replica` point directly to a server.
   */
  url(role: 'router' | 'primary' | 'replica'): string;
  /**
   * Like `url`, but omits the stored password if the superuser's password has been changed on the server. If `role` is
   * `agent`, returns instead the URL with which the agent logs in to the primary.
   */
  verifiedUrl(role: ConnectionUrlRole): Promise<string>;
  /** Sends one message to `notify.url`. Throws `notify-failed`. */
  sendTestNotification(): Promise<void>;
  /** Returns the current resource usage, possibly from a short-lived cache. */
  resourceUsage(): Promise<ClusterResourceUsage>;
}

/** The target of a connection URL. `agent` means the primary, with the login that the agent uses. */
export type ConnectionUrlRole = 'router' | 'primary' | 'replica' | 'agent';

/** Controls the guided tour on the running cluster. Refusals and failures are thrown as `UnderstudyError`. */
export interface TourController {
  status(): TourStatus;
  /** Creates the sample blog and starts its readers and its writer. */
  start(): Promise<TourStatus>;
  /** Runs one chapter of the tour, and resolves when the chapter has finished. */
  play(chapter: string): Promise<TourChapter>;
  /** Stops the workload and removes everything that the tour created. */
  stop(): Promise<TourStatus>;
}

/** Reads and replaces the cluster's access rules, as text in the syntax of pg_hba.conf. Null stands for no rules. */
export interface AccessController {
  read(): string | null;
  /** Waits up to `timeoutMs` until every running server has reloaded. Throws `bad-access-rules` and `timed-out`. */
  replace(text: string | null, isDryRun: boolean, timeoutMs: number): Promise<OperationResult>;
}

/** Reads and changes the PostgreSQL settings of the cluster. */
export interface SettingsController {
  read(): Promise<SettingsResponse>;
  /** Waits up to `timeoutMs` until every running server has reloaded. Throws `bad-setting` and `timed-out`. */
  change(changes: SettingChanges, isDryRun: boolean, timeoutMs: number): Promise<OperationResult>;
}

/**
 * A fault or another step of an application's test. Without `member`, a lag applies to all replicas.
 * `database` names the database of one of several parallel tests, in place of the application's.
 */
export type TestAction =
  | {
      readonly kind: 'lag';
      readonly delayMs: number;
      readonly member?: MemberId | undefined;
      readonly database?: string | undefined;
    }
  | { readonly kind: 'switchover'; readonly member?: MemberId | undefined }
  /** Without a snapshot, `orEmpty` makes the database empty, where the reset would otherwise fail. */
  | { readonly kind: 'reset'; readonly database?: string | undefined; readonly orEmpty?: boolean | undefined }
  | { readonly kind: 'drop-database'; readonly database: string }
  | { readonly kind: 'kill-primary' | 'snapshot' };

export interface TestingController {
  /** Resolves when the action's effect is complete. `timeoutMs` limits each wait. Throws `UnderstudyError`. */
  perform(action: TestAction, timeoutMs: number): Promise<OperationResult>;
  /** The action `kill-primary`, with the variations that the tour needs. */
  killPrimary(options: KillPrimaryOptions, timeoutMs: number): Promise<OperationResult>;
}

export interface KillPrimaryOptions {
  /** A replica to kill at the same moment. */
  readonly replica?: MemberId;
  /** If given, the primary first stops sending WAL, as if its network had failed, and is killed once this resolves. */
  readonly whileSendingNoWal?: () => Promise<unknown>;
}

/** A role's password, or why its source could not be read. */
export interface DeclaredPassword {
  readonly role: string;
  readonly password?: string | undefined;
  readonly failure?: string | undefined;
}

export interface ApplyRequest {
  readonly text: string;
  /** The file's name, for messages. */
  readonly name: string;
  readonly passwords: readonly DeclaredPassword[];
  readonly dryRun: boolean;
}

export interface DeclarationsController {
  /** Throws `bad-config`, `bad-declarations`, `apply-refused` or `timed-out`, before any change. */
  apply(request: ApplyRequest, timeoutMs: number): Promise<ApplyResult>;
}

export interface AddExtensionRequest {
  readonly name: string;
  readonly database: string;
  readonly dryRun: boolean;
}

/** Selects the first `limit` statements, of all roles and databases unless one is named. */
export interface StatementQuery {
  readonly order: StatementOrder;
  readonly limit: number;
  readonly role?: string | undefined;
  readonly database?: string | undefined;
}

/** The operations that concern an extension on all members. They throw `UnderstudyError`. */
export interface ExtensionsController {
  add(request: AddExtensionRequest, timeoutMs: number): Promise<OperationResult>;
  statementStatistics(query: StatementQuery): Promise<StatementStatisticsResponse>;
  /** `database` is undefined for all. */
  indexStatistics(database: string | undefined): Promise<IndexStatisticsResponse>;
}

/** Lists and stops the clients of all routers and servers. */
export interface ActivityController {
  list(filter: ClientFilter, limit?: number): Promise<ActivityResponse>;
  /** Throws `session-not-stopped` or `clients-not-stopped`. */
  stop(request: StopRequest): Promise<StopResult>;
  /** Replaces the pooled backends of one database, or of all. Throws `backends-not-replaced`. */
  reconnect(database: string | undefined): Promise<Pick<OperationResult, 'message'>>;
}
