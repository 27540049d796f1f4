import { afterAll, beforeAll, expect, test } from 'vitest';
import { TestCluster } from '../support/cluster.ts';
import { runMigrations } from './run.ts';

const options = { seed: 2, rounds: 4, maxPauseMs: 400 };
let cluster: TestCluster;

beforeAll(async () => {
  // A slow machine must not send the reads to the primary.
  cluster = await TestCluster.start({ routing: { freshWaitMs: 200, readsInTransactions: 'all' } });
});
afterAll(() => cluster?.destroy());

test('one server keeps the invariants during migrations', async () => {
  expect((await runMigrations(cluster, { ...options, target: 'primary' })).problems).toEqual([]);
});

test('G10: during migrations the router adds no wrong answer and no error, and leaves nothing behind', async () => {
  const { problems, reads } = await runMigrations(cluster, { ...options, target: 'router' });
  expect(problems).toEqual([]);
  expect(Object.entries(reads).filter(([, { onReplicas }]) => onReplicas === 0)).toEqual([]);
  const sum = (key: 'all' | 'onReplicas'): number => Object.values(reads).reduce((total, n) => total + n[key], 0);
  expect(sum('onReplicas')).toBeGreaterThan(sum('all') / 2);
});
