import { describe, expect, it } from 'vitest';
import { IgnoresFailoverCooldown, IgnoresWinnerReachability, MUTATIONS } from './mutations.ts';
import { runSeed } from './run.ts';
import { ScriptedCluster } from './scripted-cluster.ts';

/** Fewer seeds than the full suite runs. */
const MAX_SEEDS = 8000;

/** The invariants that must catch each mutation. A mere liveness violation does not count. */
const CAUGHT_BY: Readonly<Record<string, readonly string[]>> = {
  'a single vote wins an election': ['S3', 'S4'],
  'rules before the current one are ignored': ['S3', 'S4'],
  'a smaller cohort is stored without a barrier': ['S4', 'S5'],
  'a replica is promoted before synchronous_standby_names is set': ['S4', 'S5'],
  'an older term counts before the new one is established': ['S4', 'S5'],
  'the promise is not synced to disk': ['S2'],
  'the receive LSN is used as the end of WAL after a restart': ['S4'],
  'the lease uses the wall clock': ['S3'],
  'LSNs are compared across timelines': ['S3', 'S4'],
  'a half-cloned member is electable': ['S4', 'S8'],
  'the veto of streaming replicas is ignored': ['V'],
  'synchronous_standby_names changes while a store write is unresolved': ['S5'],
  'a member votes before it is isolated': ['S7'],
  'a cancelled wait counts as acknowledged': ['S4'],
  'the primary is not fenced when its lease expires': ['S3'],
  'a primary that sends no reports is replaced although it is reachable': ['V'],
  'the status of a lost commit is queried without an XID boundary': ['C1'],
  'the XID boundary is taken after the promotion': ['C1'],
  'a commit without a response is retried without a status check': ['C2'],
  'initdb runs whenever no member has reported data': ['S13'],
  'a quorum read uses a cached rule': ['R1'],
  'a quorum read asks the members before the store': ['R1'],
  'a quorum read asks one replica': ['R1'],
  'a quorum read counts a replica that is still replaying after a restart': ['R1'],
};

/**
 * For mutations that few seeds expose, a seed that is known to have exposed it. The search starts there, but any seed
 * may succeed.
 */
const FIRST_SEED: Readonly<Record<string, number>> = {
  'a single vote wins an election': 66,
  'rules before the current one are ignored': 66,
  'a smaller cohort is stored without a barrier': 915,
  'the receive LSN is used as the end of WAL after a restart': 66,
  'the lease uses the wall clock': 5750,
  'LSNs are compared across timelines': 805,
  'a half-cloned member is electable': 1009,
  'synchronous_standby_names changes while a store write is unresolved': 4256,
  'the XID boundary is taken after the promotion': 699,
  'initdb runs whenever no member has reported data': 133,
  'a quorum read counts a replica that is still replaying after a restart': 1800,
};

describe('the simulator catches each injected bug', () => {
  it.each(Object.keys(MUTATIONS))('%s', name => {
    const first = FIRST_SEED[name] ?? 1;
    for (let tried = 0; tried < MAX_SEEDS; tried++) {
      const code = runSeed(first + tried, new MUTATIONS[name]!()).violation?.code;
      if (code !== undefined && CAUGHT_BY[name]!.includes(code)) return;
    }
    expect.fail(`not caught within ${MAX_SEEDS} seeds`);
  });

  // Random faults rarely expose these two mutations, so they use scripted scenarios.
  it('a partitioned primary is replaced by an unreachable member', () => {
    const cluster = new ScriptedCluster({ mutation: new IgnoresWinnerReachability() });
    cluster.inject('n2', 'cut-pair', 1e9, 'n3');
    cluster.advance(4000);
    cluster.inject('n1', 'cut-members');
    expect(() => cluster.advance(5000)).toThrow('U: ');
  });

  it('partitioned primaries are replaced repeatedly', () => {
    const cluster = new ScriptedCluster({ mutation: new IgnoresFailoverCooldown() });
    cluster.inject('n1', 'cut-members', 4000);
    cluster.waitForFailover();
    cluster.advance(3000);
    cluster.waitUntilHealthy();
    cluster.inject(cluster.primary, 'cut-members');
    expect(() => cluster.advance(5000)).toThrow('L2: ');
  });

  it('the same seed always gives the same run', () => {
    for (const seed of [3, 77, 535]) expect(runSeed(seed, undefined, true)).toEqual(runSeed(seed, undefined, true));
  });
});
