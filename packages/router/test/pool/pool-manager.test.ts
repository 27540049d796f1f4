import { type RoutableServer, TOPOLOGY_BEFORE_DISCOVERY } from '@understudy/core/routing';
import { expect, onTestFinished, test } from 'vitest';
import { ConnectionRegistry } from '../../src/backend/connection-registry.ts';
import type { RouterOptions } from '../../src/options.ts';
import { PoolManager } from '../../src/pool/pool-manager.ts';
import type { PoolUser } from '../../src/pool/pool-users.ts';
import { BackgroundTimer } from '../../src/stats/background-timer.ts';

const server = { id: 'n2', host: 'unused', port: 1 } as RoutableServer;
const user = { signature: '1', identity: { user: 'app' }, database: 'shop' } as PoolUser;

function setUp() {
  const limits = { poolSize: 5, roleConnections: {}, databaseConnections: {}, maxServerConnections: 104 };
  const options = { ...limits, serverIdleMs: 60_000 } as RouterOptions;
  const pools = new PoolManager(
    options,
    async () => true,
    async () => [],
    new Set(),
    new BackgroundTimer(),
    new ConnectionRegistry(TOPOLOGY_BEFORE_DISCOVERY),
  );
  onTestFinished(() => pools.stop());
  return { options, pools };
}

test('a pool is not returned for another role or term, or after it was closed', () => {
  const { pools } = setUp();
  const first = pools.getPool(server, 'replica', 1, user);
  expect(pools.getPool(server, 'primary', 1, user).key.role).toBe('primary');
  expect(pools.getPool(server, 'primary', 2, user).key.term).toBe(2);
  expect(pools.getPool(server, 'replica', 2, user)).toBe(first);
  pools.onTopology({ term: 2, primary: { kind: 'absent', reason: '' }, replicas: [], history: [] });
  expect(pools.getPool(server, 'replica', 2, user)).not.toBe(first);
});

test('every limit follows changed options', () => {
  const { options, pools } = setUp();
  const limits = [...pools.getPool(server, 'replica', 1, user).limits, pools.getCatalogConnections(server).limits[0]!];
  Object.assign(options, {
    poolSize: 1,
    roleConnections: { app: 2 },
    databaseConnections: { '*': 3 },
    maxServerConnections: 24,
  });
  pools.onOptionsChanged();
  expect(limits.map(({ max }) => max)).toEqual([1, Number.POSITIVE_INFINITY, 2, 3, 20, 10]);
});
