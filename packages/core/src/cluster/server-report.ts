// The state of one PostgreSQL server, as its agent observes it and publishes it in member reports.

import type { Lsn } from './lsn.ts';
import type { LogicalSlotFiles, ReplicationSlot } from './replication-slot.ts';
import type { TimelineHistory, WalPosition } from './timeline.ts';

/** One row of pg_stat_replication on a primary. */
export interface WalSender {
  readonly applicationName: string;
  /** pg_stat_replication.state: startup, catchup, streaming, backup, stopping. */
  readonly state: string;
  readonly sentLsn: Lsn | null;
  readonly writeLsn: Lsn | null;
  readonly flushLsn: Lsn | null;
  readonly replayLsn: Lsn | null;
  /**
   * pg_stat_replication.sync_priority. It is 0 if the replica is not a synchronous standby according to the
   * configuration that this walsender has loaded.
   */
  readonly syncPriority: number;
}

/** The walreceiver of a replica (pg_stat_wal_receiver). */
export interface WalReceiver {
  readonly applicationName: string;
  readonly streaming: boolean;
  /** Milliseconds since the last message from the primary, including keepalives. */
  readonly lastMessageAgeMs: number;
}

export interface PrimaryServerReport {
  readonly kind: 'primary';
  readonly timeline: number;
  readonly history: TimelineHistory;
  readonly insertLsn: Lsn;
  readonly flushLsn: Lsn;
  readonly senders: readonly WalSender[];
  /** synchronous_standby_names as a new connection sees it. */
  readonly synchronousNames: string;
  /** True if every walsender has loaded `synchronousNames`, as shown by the walsender's sync_priority. */
  readonly synchronousNamesInForce: boolean;
  /** The persistent logical slots. Absent if there are none. */
  readonly logicalSlots?: readonly ReplicationSlot[];
  /** The names of the valid physical slots of other programs. Absent if there are none. */
  readonly otherSlots?: readonly string[];
}

export interface ReplicaServerReport {
  readonly kind: 'replica';
  /** Timeline of the replica's newest WAL. */
  readonly timeline: number;
  readonly history: TimelineHistory;
  readonly receiveLsn: Lsn | null;
  readonly replayLsn: Lsn | null;
  /**
   * The end of the replica's durable WAL. Null while the replica is still replaying local WAL after a restart: the
   * position would then be too low, which could make an election lose acknowledged commits.
   */
  readonly walEnd: WalPosition | null;
  /**
   * Present if only the beginning of a record follows `replayLsn`, and the next timeline can overwrite it. An election
   * ignores this, because a replica that is still replaying cannot tell, and would seem to have more WAL.
   */
  readonly endsWithFragment?: true;
  readonly receiver: WalReceiver | null;
  readonly replayPaused: boolean;
  /**
   * One description for each setting, such as max_connections, that is lower here than on the primary. Present only if
   * PostgreSQL has paused replay because of those settings.
   */
  readonly lacks?: readonly string[];
  /** The application_name in primary_conninfo, or null if the replica has no upstream configured. */
  readonly followsAs: string | null;
  /**
   * The host and port in primary_conninfo, reported by members of a standby cluster. Null or absent if the replica has
   * no upstream configured, or if the address was not reported.
   */
  readonly followsAt?: { readonly host: string; readonly port: number } | null;
  /**
   * Commit time of the last replayed transaction, by the wall clock of the server that wrote it. Null if none has been
   * replayed.
   */
  readonly replayedCommitAtMs?: number | null;
  /** Names of the primary's logical slots of which this replica has a usable copy. Absent if there are none. */
  readonly syncedSlots?: readonly string[];
}

/** The state of a PostgreSQL server, as observed on its own machine. */
export type ServerReport =
  /** There is no data directory, or only the remains of an unfinished clone. The member cannot be elected. */
  | { readonly kind: 'absent' }
  /**
   * There is a data directory but no postmaster. `cleanShutdown` means that pg_control records a clean shutdown as a
   * primary; `checkpointLsn` is then the start of the shutdown checkpoint. `crashed` means that pg_control records no
   * clean shutdown, either as a primary or as a replica.
   */
  | {
      readonly kind: 'stopped';
      readonly cleanShutdown: boolean;
      readonly timeline: number;
      readonly checkpointLsn: Lsn;
      readonly crashed: boolean;
      /** After a primary's crash: the settings for durability that may have been overridden. Absent if none. */
      readonly suspectSettings?: readonly string[];
      /** The logical slots after a clean shutdown as a primary. Absent if they cannot be handed over. */
      readonly logicalSlotFiles?: LogicalSlotFiles;
    }
  /**
   * The postmaster is running but has not accepted a query yet.
   *
   * `closed` is set if a replica has reached a consistent recovery state but still refuses connections. This happens
   * while the replica waits for a transaction with many subtransactions to end on the primary. `closed.followsAs` is
   * the application_name in the replica's primary_conninfo.
   *
   * `replaying` is the WAL file that recovery has reached, if that can be read from the operating system.
   */
  | {
      readonly kind: 'starting';
      readonly closed?: { readonly followsAs: string | null };
      readonly replaying?: string;
    }
  | PrimaryServerReport
  | ReplicaServerReport
  /**
   * The postmaster is running and has responded before, but has not responded to a new connection. `was` is its
   * last known role. With `refusal`, it does respond, but only with an error.
   */
  | (FaultDuration & {
      readonly kind: 'unresponsive';
      readonly was: 'primary' | 'replica';
      readonly refusal?: LoginRefusal;
    })
  /**
   * The server responds, but fsync has been failing on its disk. `was` is its last known role. The fault
   * `disk-full` comes only from older Understudy versions; current ones use `MemberReport.diskFullForMs`.
   */
  | (FaultDuration & {
      readonly kind: 'failing';
      readonly was: 'primary' | 'replica';
      readonly fault: 'disk-full' | 'fsync';
    });

/** A server refuses every new connection because of a fault of its own, and not because of a rule or a limit. */
export interface LoginRefusal {
  /** PostgreSQL's error message. */
  readonly why: string;
  /** True if the agent has started the server and has never got in, so that another restart would not help. */
  readonly isSinceStart: boolean;
}

export const getLoginRefusal = (server: ServerReport | null): LoginRefusal | undefined =>
  server?.kind === 'unresponsive' ? server.refusal : undefined;

/** How long a fault of a server has lasted. */
export interface FaultDuration {
  /** The time that counts against timeouts. It is weighted by the fault's likely cause, so it is never displayed. */
  readonly forMs: number;
  /** The time that has passed. Absent if `forMs` is not weighted. */
  readonly elapsedMs?: number;
}

/** Returns the duration to show in events, metrics and the status. */
export const getElapsedMs = ({ forMs, elapsedMs }: FaultDuration): number => elapsedMs ?? forMs;
