// Public types that describe routing decisions, and their mapping to OpenTelemetry attributes.

/** Describes where one statement ran, and why. Payload of the pool's `route` event. */
export interface RouteInfo {
  readonly role: 'primary' | 'replica';
  /** The server's member name in an Understudy cluster, otherwise `host:port`. */
  readonly server: string;
  readonly host: string;
  readonly port: number;
  /** Short routing reason code, from a fixed list. */
  readonly reason: string;
  /** The routing reason as a sentence. */
  readonly because: string;
  /** Milliseconds that the statement waited for a fresh replica or for a primary. */
  readonly waitedMs: number;
  /** 1 for the first attempt. Higher if a server was lost or rejected the statement. */
  readonly attempt: number;
  /** The statement's SQL text. */
  readonly text: string;
}

/** Counters of a router since it started. */
export interface RouteCounts {
  /** Reads, by the server that served them. */
  readonly reads: Readonly<Record<string, number>>;
  /** How many of `reads` ran on a connection that several sessions use at the same time. */
  readonly shared: number;
  /** Reads that got the response of an identical read of another session. They are not part of `reads`. */
  readonly sharedReads: number;
  /** Statements that may have written. */
  readonly writes: number;
  /** Routed statements, counted by their reason code (`RouteInfo.reason`). */
  readonly reasons: Readonly<Record<string, number>>;
  /** Retried statements, counted by cause: a SQLSTATE, or the reason why the connection closed. */
  readonly retries: Readonly<Record<string, number>>;
}

/**
 * Returns OpenTelemetry span attributes for a route. Names follow the semantic conventions where one exists.
 *
 * @example
 * pool.on('route', info => trace.getActiveSpan()?.setAttributes(routeAttributes(info)));
 */
export function routeAttributes(info: RouteInfo): Record<string, string | number> {
  return {
    'db.system.name': 'postgresql',
    'server.address': info.host,
    'server.port': info.port,
    'understudy.server.id': info.server,
    'understudy.server.role': info.role,
    'understudy.route.reason': info.reason,
    'understudy.route.attempt': info.attempt,
    'understudy.floor_wait_ms': Math.round(info.waitedMs * 1000) / 1000,
  };
}

/** The result of `Pool.explain`: where a statement would be routed now. */
export interface Explanation {
  /** The role of the server that would run it, `router` if it needs no server, or `wait` if none can take it yet. */
  readonly role: 'primary' | 'replica' | 'router' | 'wait';
  /** ID of the server, or null if no server can take the statement yet. */
  readonly server: string | null;
  /** A sentence that describes what the statement does. */
  readonly statement: string;
  /** A sentence that explains the route. */
  readonly because: string;
}
