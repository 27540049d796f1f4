// The interface of a peer: one of the ways to reach the cluster that the benchmark compares, such as a direct
// connection or a pooler.

export type QueryMode = 'simple' | 'extended' | 'prepared';

export interface Endpoint {
  readonly host: string;
  readonly port: number;
  readonly user: string;
  readonly password: string;
  readonly database: string;
}

/** The kind of workload. It selects the address for peers that cannot distinguish reads from writes. */
export type WorkloadKind = 'read' | 'write' | 'mixed';

/** One way for an application to reach the cluster. */
export interface Peer {
  readonly name: PeerName;
  readonly version: string;
  /** Returns the address for this workload, or the reason why the peer cannot run it. */
  endpoint(work: WorkloadKind, mode: QueryMode): Endpoint | { readonly cannot: string };
  /** The processes whose CPU time and memory count as the router's. */
  pids(): readonly number[];
  stop(): Promise<void>;
}

export const PEERS = [
  'direct',
  'understudy',
  'other',
  'relay',
  'pgbouncer',
  'pgpool',
  'haproxy',
  'odyssey',
  'pgcat',
] as const;
export type PeerName = (typeof PEERS)[number];

/** A peer that is not installed, with instructions for getting it. */
export interface MissingPeer {
  readonly name: PeerName;
  readonly missing: string;
}

/** The configuration common to all peers: the same servers, role and client capacity. */
export interface PeerConfig {
  readonly directory: string;
  readonly primary: Endpoint;
  readonly replicas: readonly Endpoint[];
  readonly router: Endpoint;
  /** Process ID of the proxy. */
  readonly routerPid: number;
  /** The runtime and program of the peer `other`. Null if there is none. */
  readonly other: readonly [runtime: string, bin: string] | null;
  /** Maximum number of clients that any scenario of this run connects. */
  readonly maxClients: number;
}

export type StartPeer = (setting: PeerConfig) => Promise<Peer | MissingPeer>;
