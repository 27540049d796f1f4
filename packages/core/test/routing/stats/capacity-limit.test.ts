import { expect, test } from 'vitest';
import { findCapacityLimit, type RouterLoad } from '../../../src/routing/index.ts';

const IDLE: RouterLoad = {
  workers: 2,
  saturatedWorkers: 0,
  maxUtilization: 0,
  maxDelayMs: 0,
  running: {},
  waiting: {},
  onPrimary: { reads: 0, writes: 0 },
};

/** The numbers are the waiting processes of the primary n1 and of the replica n2. */
test.each<[string, Partial<RouterLoad>, [number, number], string | undefined]>([
  ['many statements on servers that keep up', { running: { n1: 20, n2: 20 } }, [0, 0], undefined],
  ['a server that is busy without clients', {}, [4, 4], undefined],
  ['a busy worker, even beside a busy server', { saturatedWorkers: 1, running: { n2: 9 } }, [0, 4], 'routers'],
  ['a busy replica with a full pool', { running: { n2: 4 }, waiting: { n2: 30 } }, [0, 3], 'replicas'],
  [
    'two busy servers, with more clients on the primary',
    { running: { n1: 9, n2: 2 }, onPrimary: { reads: 3, writes: 6 } },
    [1, 3],
    'primary-writes',
  ],
  ['a primary that mostly reads', { running: { n1: 9 }, onPrimary: { reads: 6, writes: 3 } }, [3, 0], 'replicas'],
  ['a full pool of a server that could do more', { running: { n1: 2, n2: 1 }, waiting: { n1: 9 } }, [0, 1], 'pool'],
])('the limit with %s', (_, load, [onPrimary, onReplica], expected) => {
  const limit = findCapacityLimit({ ...IDLE, ...load }, [
    { id: 'n1', role: 'primary', waitingProcesses: onPrimary },
    { id: 'n2', role: 'replica', waitingProcesses: onReplica },
  ]);
  expect(limit?.resource).toBe(expected);
});
