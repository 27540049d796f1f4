// The inputs of the checks that decide whether Understudy can adopt (take over) a running PostgreSQL server. The server
// package collects these inputs. They describe the running server, the cluster's primary (if the server is a replica),
// and the member that the server would become.

import type { ReplicationSlot, TimelineHistory, WalPosition } from '../cluster/index.ts';

/** A running PostgreSQL server that Understudy does not manage yet, or whose adoption is incomplete. */
export interface InspectedServer {
  readonly replication: InspectedPrimary | InspectedReplica;
  /** Major version of the running server. */
  readonly major: number;
  readonly version: string;
  /** PostgreSQL's system identifier, in decimal. */
  readonly systemId: string;
  readonly dataDirectory: string;
  /** True if the data directory is a mount point, and therefore cannot be renamed. */
  readonly isMountPoint: boolean;
  readonly owner: { readonly uid: number; readonly name: string };
  /** Settings by name, in the format of pg_settings (numbers have no units). */
  readonly settings: Readonly<Record<string, string>>;
  readonly slots: readonly Pick<ReplicationSlot, 'name' | 'kind' | 'active' | 'failover'>[];
  /** Number of sessions that Patroni has open on the server. */
  readonly patroniSessionCount: number;
  /**
   * Whether the superuser role that Understudy provides for operators already exists on the server, and in what
   * condition. `ours` means that the role has the password that Understudy generated.
   */
  readonly superuserState: 'absent' | 'ours' | 'without-password' | 'another-password' | 'not-superuser';
  /** Errors in the server's configuration files as they are on disk now. */
  readonly configErrors: readonly string[];
  /** Why the server cannot be reached at the member's host and port, or null if it can. */
  readonly unreachableReason: string | null;
  /** The path of Debian's start.conf, if that file makes the server start at boot. Otherwise null. */
  readonly autoStartFile: string | null;
}

interface InspectedPrimary {
  readonly kind: 'primary';
  readonly timeline: number;
  /** The primary's WAL senders, one for each connected replication client. */
  readonly senders: readonly { readonly name: string; readonly address: string; readonly state: string }[];
}

interface InspectedReplica {
  readonly kind: 'replica';
  readonly timeline: number;
  /** The end of the replica's WAL, or null if it is not known yet. */
  readonly walEnd: WalPosition | null;
  readonly isStreaming: boolean;
}

/**
 * The result of opening a replication connection from this machine to the cluster's primary. Used when a replica is
 * adopted.
 */
export type PrimaryProbeResult =
  | {
      readonly kind: 'reachable';
      readonly systemId: string;
      readonly walEnd: WalPosition & { readonly history: TimelineHistory };
    }
  | { readonly kind: 'unreachable'; readonly reason: string };

/**
 * How Understudy would run the server, according to the member's configuration file and the PostgreSQL binaries on this
 * machine.
 */
export interface PlannedServerSetup {
  readonly member: string;
  readonly host: string;
  readonly port: number;
  readonly superuserRole: string;
  readonly osAccount: { readonly uid: number; readonly name: string };
  readonly binaries: {
    readonly major: number;
    readonly version: string;
    readonly directory: string;
  };
  /**
   * The member's directory. PostgreSQL reads the replication password from this directory, so `osAccount` must be able
   * to enter it.
   */
  readonly directory: string;
  readonly canEnterDirectory: boolean;
  /** True if `machineTls` is configured, so that traffic between the cluster's machines is encrypted. */
  readonly hasTls: boolean;
  readonly isDelayedReplica: boolean;
  /** The highest term (election epoch) in which this member voted, if Understudy has managed the member before. */
  readonly promisedTerm: number;
}
