// Saves the snapshot and resets databases to it: in place where that is certain to be right, and otherwise by a copy.

import { OWN_ROLES } from '@understudy/core/cluster';
import { pollUntil } from '@understudy/os';
import { type Endpoint, withConnection } from '@understudy/postgres/client';
import type { ActivitySources } from '@understudy/proxy/activity';
import { ActivityService } from '@understudy/proxy/activity';
import pg from 'pg';
import type { MemberStatus } from '../api/types.ts';
import type { ConnectionUrls } from './connection-urls.ts';
import {
  buildIdentitySql,
  databaseOf,
  dropDatabase,
  invalidateRouterCatalog,
  restoreSnapshot,
  type SnapshotTarget,
  saveSnapshot,
} from './database-snapshot.ts';
import { readSnapshotContents, resetInPlace, type SnapshotContents } from './reset-in-place.ts';
import type { ReusedConnections } from './reused-connections.ts';

/** The connections that a test has just closed get this long to end. */
const CLOSING_SESSIONS_WAIT_MS = 30;

/** Lists the database's backends, except for Understudy's own. It is much cheaper to plan than `BACKENDS_SQL`. */
const buildBackendsSql = (database: string): string => `SELECT pid, state FROM pg_stat_get_activity(NULL)
  WHERE datid = (SELECT oid FROM pg_database WHERE datname = ${pg.escapeLiteral(database)})
    AND backend_type IN ('client backend', 'walsender') AND NOT starts_with(application_name, 'understudy router')
    AND pg_get_userbyid(usesysid) <> ALL ('{${OWN_ROLES.join()}}')`;

export interface DatabaseResetDeps {
  readonly urls: ConnectionUrls;
  readonly connections: ReusedConnections;
  readonly routers: ActivitySources['routers'];
  readonly members: () => readonly MemberStatus[];
}

export interface ResetResult {
  /** The WAL position at which the database is complete. */
  readonly lsn: string;
  /** Why the database was copied, or null if it was reset in place. */
  readonly whyCopied: string | null;
}

/** The caller must not run a snapshot beside another change, nor two changes of one database. */
export class DatabaseResets {
  readonly #deps: DatabaseResetDeps;
  readonly #activity: ActivityService;
  /**
   * The contents of the last snapshot that this process has saved, or why they are unknown. `copies` has the databases
   * that descend from that snapshot, each with its identity at that time (see `buildIdentitySql`).
   */
  #snapshot: { readonly contents: SnapshotContents | string; readonly copies: Map<string, string> } = {
    contents: 'no snapshot was saved since the start',
    copies: new Map(),
  };

  constructor(deps: DatabaseResetDeps) {
    this.#deps = deps;
    this.#activity = new ActivityService({ routers: deps.routers, servers: () => [] });
  }

  /** Throws `test-action-failed`. */
  async save(target: SnapshotTarget): Promise<void> {
    const name = databaseOf(target);
    let contents: SnapshotContents | string = 'it has a login trigger';
    this.#closeOwnConnection(name);
    this.#snapshot = { contents: 'the last snapshot has failed', copies: new Map() };
    const identity = await saveSnapshot(target, async snapshot => {
      const read = async () =>
        await withConnection(this.#endpoint(snapshot.name), { timeoutMs: target.timeoutMs }, each =>
          readSnapshotContents(each, snapshot),
        );
      contents = await read().catch((error: Error) => `the snapshot could not be read: ${error.message}`);
    });
    this.#snapshot = { contents, copies: new Map([[name, identity]]) };
  }

  /** Throws like `restoreSnapshot`. */
  async reset(target: SnapshotTarget, orEmpty?: boolean): Promise<ResetResult> {
    const result = await this.#tryInPlace(target).catch((error: Error) => error.message);
    if (typeof result !== 'string') return result;
    this.#forget(target);
    const { lsn, identity } = await restoreSnapshot(target, orEmpty);
    this.#snapshot.copies.set(databaseOf(target), identity);
    await invalidateRouterCatalog(target);
    return { lsn, whyCopied: result };
  }

  /** Throws `test-action-failed`. */
  async drop(target: SnapshotTarget): Promise<void> {
    this.#forget(target);
    await dropDatabase(target);
  }

  /** Returns a reason if the database must be copied. So does a rejection. */
  async #tryInPlace(target: SnapshotTarget): Promise<ResetResult | string> {
    const name = databaseOf(target);
    const { contents, copies } = this.#snapshot;
    if (typeof contents === 'string') return contents;
    if (!copies.has(name)) return 'it was no copy of this snapshot';
    const isUnused = async () => (await this.#hasOnlyIdleClients(name, target.timeoutMs)) || null;
    if (!(await pollUntil(isUnused, { timeoutMs: CLOSING_SESSIONS_WAIT_MS, intervalMs: 2 })))
      return 'a session had to be ended';
    return await this.#deps.connections.use(this.#endpoint(name), target.timeoutMs, async connection => {
      const { rows } = await connection.client.query({ name: 'identity', text: buildIdentitySql(name) });
      if (rows[0].snapshot !== contents.oid) return 'the snapshot was replaced';
      if (rows[0].identity !== copies.get(name)) return 'it was altered';
      const whyCopied = await resetInPlace(connection, contents);
      return (
        whyCopied ?? { whyCopied, ...(await connection.queryRow<'lsn'>('SELECT pg_current_wal_flush_lsn() AS lsn')) }
      );
    });
  }

  /** True if the database has only idle clients of the router, whose sessions have no state on a server. */
  async #hasOnlyIdleClients(database: string, timeoutMs: number): Promise<boolean> {
    const { urls, connections, members } = this.#deps;
    const readBackends = async (member: MemberStatus) => {
      const rows = await connections.use(urls.memberEndpoint(member), timeoutMs, each =>
        each.queryRows(buildBackendsSql(database)),
      );
      return rows.map(({ pid, state }) => ({ key: `${member.id}/${pid}`, state }));
    };
    const backends = (
      await Promise.all(
        members()
          .filter(({ role }) => role !== 'none')
          .map(readBackends),
      )
    ).flat();
    const { workers, sessions, gaps } = await this.#activity.takeSnapshot();
    const pooled = new Set(workers.flatMap(({ holdersBefore }) => holdersBefore.map(([key]) => key)));
    return (
      gaps.missingProxies.length === 0 &&
      // A busy backend may belong to a client that has left, and still commit.
      backends.every(({ key, state }) => pooled.has(key) && state === 'idle') &&
      sessions.every(each => each.database !== database || (each.state === 'idle' && each.pins.length === 0))
    );
  }

  #forget(target: SnapshotTarget): void {
    this.#snapshot.copies.delete(databaseOf(target));
    this.#closeOwnConnection(databaseOf(target));
  }

  #closeOwnConnection(database: string): void {
    if (this.#deps.urls.primaryEndpoint() !== null) this.#deps.connections.closeIfIdle(this.#endpoint(database));
  }

  #endpoint(database: string): Endpoint {
    const primary = this.#deps.urls.primaryEndpoint();
    if (primary === null) throw new Error('no primary is running');
    return { ...primary, database, protocol: 'sql' };
  }
}
