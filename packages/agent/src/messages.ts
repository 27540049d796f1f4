// The IPC messages between the supervisor and an agent process.

import type { FailoverConfig, MemberId, PostgresSettings, Settings, UnsavedEvent } from '@understudy/core/cluster';
import type { Credentials, TlsFilePaths } from '@understudy/postgres/client';
import type { ServerSettings } from '@understudy/postgres/config';

/** Everything that an agent needs to start. This is plain data because it crosses a process boundary. */
export interface AgentOptions {
  readonly member: MemberId;
  readonly host: string;
  readonly port: number;
  /** The member's directory. */
  readonly directory: string;
  readonly provider: { readonly kind: 'embedded' } | { readonly kind: 'system'; readonly binDirectory: string };
  /** Directory to which the embedded binaries are copied, so that PostgreSQL's system account can access them. */
  readonly binaryCopyDirectory: string;
  readonly credentials: Credentials;
  readonly failover: FailoverConfig;
  /**
   * Milliseconds added to the interval between the agent's iterations while the cluster is idle, for a primary and for
   * a replica. The extra time also delays the member's reports. Both values must therefore be 0 if missing reports are
   * the only way for other members to detect that this machine has failed.
   */
  readonly extraIdleIntervalMs: { readonly primary: number; readonly replica: number };
  /**
   * Set if the supervisor holds the store. The agent cannot be partitioned from such a store, and no election proceeds
   * while the store is slow, so a primary needs no lease.
   */
  readonly hasLocalStore?: true;
  /** True if no router has a Unix socket, so that `local` access rules admit nobody. */
  readonly ignoresLocalRules?: boolean;
  /** The PostgreSQL settings that the operator has configured. */
  readonly postgres: PostgresSettings;
  readonly server: Pick<ServerSettings, 'locale' | 'memoryBytes' | 'logFormat'>;
  /** The pgBackRest, Barman or WAL-G repository from which new replicas are copied. */
  readonly repository: Settings['repository'];
  /** Whether a primary with another C library or ICU rebuilds the affected indexes. */
  readonly rebuildsIndexes: boolean;
  /** The replay delay (`recovery_min_apply_delay`). Greater than 0 only on a delayed replica. */
  readonly applyDelayMs: number;
  /** PEM files of this machine's certificate, used for streaming between members. Null disables TLS. */
  readonly tls: TlsFilePaths | null;
}

export type MessageToAgent =
  | { readonly kind: 'begin'; readonly options: AgentOptions }
  /**
   * No router has a transaction open on the primary any more. `intentId` identifies the switchover request for which
   * the routers drained their transactions.
   */
  | { readonly kind: 'drained'; readonly intentId: string }
  /** Leave idle mode, because an operation needs current reports. */
  | { readonly kind: 'wake' }
  /** The operator has changed PostgreSQL's settings. */
  | { readonly kind: 'settings'; readonly postgres: PostgresSettings }
  /** The managed roles get new passwords. */
  | { readonly kind: 'credentials'; readonly credentials: Credentials }
  /** Stop making decisions and leave PostgreSQL running, because the whole cluster is about to stop. */
  | { readonly kind: 'retire' }
  /**
   * Stop making decisions, shut PostgreSQL down cleanly, and exit. PostgreSQL is killed if it makes no progress for
   * `timeoutMs`.
   */
  | { readonly kind: 'stop'; readonly timeoutMs: number };

export type MessageFromAgent =
  | { readonly kind: 'event'; readonly event: UnsavedEvent }
  /** Why the control file cannot be read, or null if it can. */
  | { readonly kind: 'data-unreadable'; readonly why: string | null }
  /** The member was asked to leave and has stopped PostgreSQL. Its directory can be removed. */
  | { readonly kind: 'left' }
  /** PostgreSQL is still shutting down, and the agent's own timeout has not expired. */
  | { readonly kind: 'stopping' }
  | { readonly kind: 'stopped' }
  /** The agent failed fatally and needs an operator's attention. */
  | { readonly kind: 'failed'; readonly message: string };
