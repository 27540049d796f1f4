// The IPC messages between a proxy and its supervisor. Worker threads exchange the same messages with their coordinator
// (the proxy's main thread).

import type { FailoverConfig, UnsavedEvent } from '@understudy/core/cluster';
import type { StatementSample } from '@understudy/core/routing';
import type { ProxyStats } from '@understudy/proxy';
import type { ClientsRequest, ClientsResponse } from '@understudy/proxy/activity';
import type { ProxyOptions } from '@understudy/proxy/options';
import type { ServerDiscoveryConfig } from '@understudy/router';

/** The topology comes from the store, over the IPC link. */
export interface StoreTopologyConfig {
  readonly kind: 'store';
  readonly failover: FailoverConfig;
  /**
   * How long the topology stays valid after the store last confirmed it. Null if the store cannot become unreachable
   * while the proxy runs.
   */
  readonly viewTtlMs: number | null;
  /** The directory with one subdirectory per member on this machine. If null, servers are reached over TCP only. */
  readonly membersDirectory: string | null;
}

/** The first message to a proxy: its options, where it gets the topology from, and the socket to listen on. */
export interface ProxyStartMessage {
  readonly kind: 'begin';
  readonly options: ProxyOptions;
  readonly topology: StoreTopologyConfig | ServerDiscoveryConfig;
  /**
   * The file descriptor of an already bound socket that the proxy process should listen on. If null, the proxy binds
   * the address in its options.
   */
  readonly listenFd: number | null;
}

export type MessageToProxy =
  | ProxyStartMessage
  /** New options for a running proxy. A reload cannot change the listen address or the number of workers. */
  | { readonly kind: 'reload'; readonly options: ProxyOptions }
  /**
   * Confirms that all store updates up to the time `atNs` have been delivered. `atNs` is read from this machine's
   * monotonic clock (`process.hrtime`).
   */
  | { readonly kind: 'view-confirmed'; readonly atNs: bigint }
  /** Asks for a `pong`, which shows that the event loop is running. */
  | { readonly kind: 'ping' }
  /** Asks for `clients`. */
  | { readonly kind: 'ask-clients'; readonly id: string; readonly request: ClientsRequest }
  /** Starts or stops the sampling of routed statements. */
  | { readonly kind: 'watch'; readonly active: boolean }
  /**
   * Stop accepting clients, and disconnect each client between transactions. After `drainMs`, disconnect the remaining
   * clients and exit.
   */
  | { readonly kind: 'stop'; readonly drainMs: number };

export type MessageFromProxy =
  /** Here and in `pong`, `task` is the sending thread's path below /proc, or null outside Linux. */
  | { readonly kind: 'listening'; readonly host: string; readonly port: number; readonly task: string | null }
  | { readonly kind: 'pong'; readonly task: string | null; readonly hasUnresponsiveWorker: boolean }
  | { readonly kind: 'stats'; readonly stats: ProxyStats }
  | { readonly kind: 'statements'; readonly sample: StatementSample }
  | { readonly kind: 'clients'; readonly id: string; readonly response: ClientsResponse | null }
  | { readonly kind: 'event'; readonly event: UnsavedEvent }
  /**
   * No client has a transaction open on the primary any longer, so the switchover request whose ID is `intentId` can
   * proceed.
   */
  | { readonly kind: 'drained'; readonly intentId: string }
  | { readonly kind: 'failed'; readonly message: string }
  /** Only a restart of the supervisor can bring a worker back. Null once the worker runs again. */
  | { readonly kind: 'obstacle'; readonly obstacle: string | null }
  /** The new options were rejected. The proxy keeps running with its previous options. */
  | { readonly kind: 'reload-failed'; readonly message: string };
