// Ends the clients whose login has been revoked, for example by a new password or by NOLOGIN.
//
// On one server, such a client stays until its backend is terminated. Here it stays while its login has a connection to
// the primary. Connections to replicas do not count, because pg_terminate_backend on the primary does not reach them.

import { performance } from 'node:perf_hooks';
import type { RoutableServer, Topology } from '@understudy/core/routing';
import type { LoginRefused } from '../backend/login.ts';
import { RouterFailure } from '../errors.ts';
import type { PoolKey } from './open-connection.ts';
import type { BackendPool } from './pool.ts';
import type { ClientIdentity, PoolUser } from './pool-users.ts';

const SCAN_INTERVAL_MS = 1_000;
/** A full server may take a connection away again at once, so a login is tried only this often. */
const MIN_CHECK_INTERVAL_MS = 10_000;

export type EndClients = (identity: ClientIdentity, failure: RouterFailure) => void;
type GetPool = (server: RoutableServer, role: 'primary', term: number, user: PoolUser) => BackendPool;

export class RevokedLogins {
  readonly #pools: ReadonlyMap<string, BackendPool>;
  readonly #getPool: GetPool;
  readonly #endClients: EndClients;
  readonly #checkedAtMs = new WeakMap<ClientIdentity, number>();
  readonly #timer = setInterval(() => this.#checkReaders(), SCAN_INTERVAL_MS).unref();
  #topology: Topology | null = null;

  constructor(pools: ReadonlyMap<string, BackendPool>, getPool: GetPool, endClients: EndClients) {
    this.#pools = pools;
    this.#getPool = getPool;
    this.#endClients = endClients;
  }

  onTopology(topology: Topology): void {
    this.#topology = topology;
  }

  /** Called when the server of this pool no longer admits the pool's login. */
  onRefused({ role, user: { identity } }: PoolKey, { fields }: LoginRefused): void {
    // A replica, or a server that is being promoted, may not have replayed a new password yet.
    if (role !== 'primary' || this.#topology?.primary.kind !== 'open') return;
    const pools = [...this.#pools.values()].filter(({ key }) => key.user.identity === identity);
    if (pools.some(isConnectedToPrimary)) return;
    this.#endClients(identity, new RouterFailure({ ...fields, severity: 'FATAL' }));
    for (const pool of pools) pool.invalidateConnections();
  }

  stop(): void {
    clearInterval(this.#timer);
  }

  /** Opens a connection to the primary for each login that is connected only to replicas. */
  #checkReaders(): void {
    if (this.#topology?.primary.kind !== 'open') return;
    const { primary, term } = this.#topology;
    const nowMs = performance.now();
    const pools = [...this.#pools.values()];
    const connected = new Set(pools.filter(isConnectedToPrimary).map(({ key }) => key.user.identity));
    for (const { key, openCount } of pools) {
      const { identity, clientCount } = key.user;
      if (openCount === 0 || clientCount === 0 || connected.has(identity)) continue;
      if (nowMs - (this.#checkedAtMs.get(identity) ?? -Infinity) < MIN_CHECK_INTERVAL_MS) continue;
      this.#checkedAtMs.set(identity, nowMs);
      const pool = this.#getPool(primary.server, 'primary', term, key.user);
      if (pool.isUnused) pool.openInAdvance(1);
    }
  }
}

const isConnectedToPrimary = ({ key, openCount }: BackendPool): boolean => key.role === 'primary' && openCount > 0;
