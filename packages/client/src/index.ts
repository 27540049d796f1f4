// A drop-in replacement for `pg` that sends reads to replicas and survives failovers. See docs/client.md.
//
// @example
// import { Pool } from '@understudy/client';
//
// const pool = new Pool({ connectionString: 'postgres://app@db1,db2,db3/shop' });
// const { rows } = await pool.query('SELECT * FROM orders WHERE id = $1', [42]);

import pg from 'pg';
import { RoutedClient } from './driver/routed-client.ts';
import type { ClientConfig } from './options.ts';
import { Pool } from './pool.ts';

export { type ClusterDefinition, defineCluster } from './clusters.ts';
export {
  expressSessions,
  fastifySessions,
  honoSessions,
  type JobPayload,
  jobPayload,
  runJob,
  type SessionMaker,
  type TokenOptions,
  withSession,
} from './middleware.ts';
export type { ClientConfig, PoolConfig, RoutingConfig } from './options.ts';
export { Pool } from './pool.ts';
export { type Explanation, type RouteCounts, type RouteInfo, routeAttributes } from './route.ts';
export { currentSession, outsideSessions, Session } from './session.ts';

/**
 * A `pg.Client` that routes each statement individually. Clients with the same options share one router, and with it
 * the topology and the backend connections.
 *
 * @example
 * const client = new Client('postgres://app@db1,db2/shop');
 * await client.connect();
 * await client.query('SELECT count(*) FROM orders'); // runs on a replica
 * await client.end();
 */
export type Client = pg.Client;
export const Client: new (config?: string | ClientConfig) => pg.Client = RoutedClient;

// Re-export the rest of pg, so that this module can replace it.
export const Query: typeof pg.Query = pg.Query;
export const Connection: typeof pg.Connection = pg.Connection;
export const Result: typeof pg.Result = pg.Result;
export const TypeOverrides: typeof pg.TypeOverrides = pg.TypeOverrides;
export const DatabaseError: typeof pg.DatabaseError = pg.DatabaseError;
export const types: typeof pg.types = pg.types;
export const defaults: typeof pg.defaults = pg.defaults;
export const escapeIdentifier: typeof pg.escapeIdentifier = pg.escapeIdentifier;
export const escapeLiteral: typeof pg.escapeLiteral = pg.escapeLiteral;

/**
 * The module as one object, in the shape of `require('pg')`. `native` is null because connections made by libpq cannot
 * be routed.
 */
interface PgModule {
  readonly Pool: typeof Pool;
  readonly Client: typeof Client;
  readonly Query: typeof pg.Query;
  readonly Connection: typeof pg.Connection;
  readonly Result: typeof pg.Result;
  readonly TypeOverrides: typeof pg.TypeOverrides;
  readonly DatabaseError: typeof pg.DatabaseError;
  readonly types: typeof pg.types;
  readonly defaults: typeof pg.defaults;
  readonly escapeIdentifier: typeof pg.escapeIdentifier;
  readonly escapeLiteral: typeof pg.escapeLiteral;
  readonly native: null;
}

const pgModule: PgModule = {
  Pool,
  Client,
  Query,
  Connection,
  Result,
  TypeOverrides,
  DatabaseError,
  types,
  defaults,
  escapeIdentifier,
  escapeLiteral,
  native: null,
};
export default pgModule;
