// Divides a server's connection limit among routers, and decides which databases may spend a connection on polling.

/**
 * Returns the default of `proxy.maxServerConnections` for a server that allows this many. The reserve is a quarter, and
 * at most 50 connections. It is for migrations, monitoring and Understudy's other processes.
 */
export const getDefaultConnectionLimit = (maxConnections: number): number =>
  Math.max(1, Math.floor(maxConnections * 0.75), maxConnections - 50);

/**
 * Set aside in each router for the connections that must never wait: one each for WAL positions, for logins, for the
 * checks around a change of primary, and for the first database's catalog.
 */
export const INTERNAL_CONNECTIONS = 4;

/** What a router may open however small its share is: its internal connections, one for clients, and its reserve. */
export const MIN_ROUTER_CONNECTIONS: number = INTERNAL_CONNECTIONS + 2;

/** What one router (a worker of a proxy) reports about its connections to one server. */
export interface RouterClaim {
  /** The most that the router may have until its next report. */
  readonly claimed: number;
  readonly held: number;
  /** The connections in use, plus the waiting clients. */
  readonly wanted: number;
}

/**
 * Returns how many of the `limit` connections a router may have. The division is max-min fair: first by what the
 * routers want, then by what they hold, and the rest equally. A router takes only what the others have stopped
 * claiming, except for a quarter of an equal share, which a router that has just started needs at once.
 */
export function decideRouterShare(limit: number, own: RouterClaim, others: readonly RouterClaim[]): number {
  const self = { claim: own, share: 0 };
  const routers = [self, ...others.map(claim => ({ claim, share: 0 }))];
  const headroom = Math.floor(limit / routers.length / 4);
  let left = limit;
  const getTargets = [
    ({ wanted }: RouterClaim) => wanted + headroom,
    ({ held }: RouterClaim) => held,
    () => Number.POSITIVE_INFINITY,
  ];
  for (const getTarget of getTargets) {
    const needs = routers.map(router => ({ router, need: Math.max(0, getTarget(router.claim) - router.share) }));
    for (const [rank, { router, need }] of needs.sort((a, b) => a.need - b.need).entries()) {
      const granted = Math.min(need, left / (routers.length - rank));
      router.share += granted;
      left -= granted;
    }
  }
  const unclaimed = others.reduce((rest, { claimed }) => rest - claimed, limit);
  return Math.max(headroom, Math.min(Math.floor(self.share), unclaimed));
}

export interface CatalogPollingFacts {
  /** True if the database already has a connection for its catalog. */
  readonly isConnected: boolean;
  readonly statementsPerSecond: number;
  /** The catalog connections of other databases, open or waited for. */
  readonly otherCatalogs: number;
  /** All of the router's connections to the server, and their limit. */
  readonly used: number;
  readonly max: number;
}

/**
 * Returns true if a database may hold a connection to poll its catalog, without which its reads run on the primary. A
 * few databases always may, and up to a third of the limit if they are busy or the server has room. The thresholds for
 * keeping a connection are lower than those for getting one, so that a database does not reconnect again and again.
 */
export function mayPollCatalog(facts: CatalogPollingFacts): boolean {
  const { isConnected, statementsPerSecond, otherCatalogs, used, max } = facts;
  if (otherCatalogs < Math.min(4, max / 8)) return true;
  if (isConnected) return otherCatalogs < max / 3 && (used < max * 0.9 || statementsPerSecond >= 5);
  return otherCatalogs < max / 4 && (used < max / 2 || statementsPerSecond >= 20);
}
