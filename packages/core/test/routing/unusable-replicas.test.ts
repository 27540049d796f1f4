import { expect, it } from 'vitest';
import {
  createReplicaState,
  DEFAULT_LOAD_BALANCING_POLICY,
  type ReplicaState,
  UnusableReplicas,
} from '../../src/routing/index.ts';

const SERVER = { id: 'n2', host: '', port: 1, timeline: 1, weight: 100, zone: null };

it.each<[string, Partial<ReplicaState>, boolean]>([
  ['works', {}, false],
  ['is paused', { replayPaused: true }, true],
  ['lags', { exceedsLagLimit: true }, true],
  ['is silent', { observedAtMs: -Infinity }, true],
  ['is ejected', { ejectedUntilMs: 25_000 }, true],
  ['was ejected', { ejectedUntilMs: 1000 }, false],
  ['is not meant for reads', { replayPaused: true, server: { ...SERVER, weight: 0 } }, false],
])('G14: the alarm for a replica that %s', (_, change, isReported) => {
  const replica = { ...createReplicaState(SERVER, 0, 'warm'), observedAtMs: Infinity, ...change };
  const tracker = new UnusableReplicas();
  const reports = [0, 29_999, 30_000].map(
    ms => tracker.check(replica, false, DEFAULT_LOAD_BALANCING_POLICY, ms) !== null,
  );
  expect(reports).toEqual([false, false, isReported]);
});
