// Public option types of `Pool` and `Client`.

import type pg from 'pg';

/**
 * Routing options that a pool or client accepts in addition to pg's. Times are in milliseconds.
 *
 * @example
 * const pool = new Pool({ host: 'db1', servers: ['db2', 'db3:5433'], consistency: 'bounded', maxLagMs: 500 });
 */
export interface RoutingConfig {
  /**
   * Other servers of the cluster, besides the one in pg's options. Each is `host`, `host:port` or a connection string,
   * of which only the host and port are used. The client queries the servers to find the primary.
   */
  readonly servers?: readonly string[];
  /** Consistency level of reads, unless a session or statement overrides it. Default `strong`. */
  readonly consistency?: 'strong' | 'session' | 'bounded' | 'eventual';
  /**
   * Which commits a `strong` read must see. With `everybody`, the read sees all commits. With `this-router`, the read
   * is only guaranteed to see commits made through this process's router, which saves a query to the primary. Default
   * `everybody`.
   */
  readonly strongScope?: 'everybody' | 'this-router';
  /** Maximum replica lag for `bounded` reads. Default 1000. */
  readonly maxLagMs?: number;
  /**
   * How long a read waits for a sufficiently fresh replica before it goes to the primary. 0 disables the wait. Default
   * 20.
   */
  readonly freshWaitMs?: number;
  /**
   * What a read does when no replica is fresh enough. `wait` waits up to `freshWaitMs` and then uses the primary,
   * `primary` uses the primary immediately, and `error` fails the read. Default `wait`.
   */
  readonly onStale?: 'wait' | 'primary' | 'error';
  /** Whether the primary serves reads that no replica can serve. Default `fallback`. */
  readonly readsOnPrimary?: 'never' | 'fallback';
  /** Where a READ COMMITTED transaction reads before its first write. Default `replicas`. */
  readonly readsInTransactions?: 'replicas' | 'primary' | 'all';
  /** How long a statement waits for a server during a failover before it fails with 57P03. Default 30000. */
  readonly holdTimeoutMs?: number;
  /**
   * Whether to multiplex fast reads from many callers on shared connections, called lanes. Each server gets at most two
   * lanes, which do not count towards the pool's `max`. Default true.
   */
  readonly lanes?: boolean;
  /**
   * Maximum number of statements that may wait for a server at the same time, for example during a failover. Default
   * 10000.
   */
  readonly maxHeld?: number;
  /**
   * Routing overrides for functions, given as `name` or `schema.name`. `allow` lists volatile functions that are safe
   * on a replica. `deny` lists functions that must always run on the primary. `extensions` says what functions
   * of extensions do despite their declarations, as in `{ 'hll/hll_set_*': 'session' }`.
   */
  readonly functions?: {
    readonly allow?: readonly string[];
    readonly deny?: readonly string[];
    readonly extensions?: Readonly<Record<string, 'immutable' | 'read' | 'primary' | 'session' | 'stateless'>>;
  };
}

/** Options of a `Pool`: all of pg's pool options, plus {@link RoutingConfig}. */
export interface PoolConfig extends pg.PoolConfig, RoutingConfig {}

/** Options of a `Client`: all of pg's client options, plus {@link RoutingConfig}. */
export interface ClientConfig extends pg.ClientConfig, RoutingConfig {}
