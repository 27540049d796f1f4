import { describe, expect, it } from 'vitest';
import { IgnoresFailoverCooldown, IgnoresWinnerReachability, MUTATIONS } from './mutations.ts';
import { runSeed } from './run.ts';
import { ScriptedCluster } from './scripted-cluster.ts';

/** Fewer seeds than the full suite runs. */
const MAX_SEEDS = 8000;

/** The invariants that must catch each mutation. A mere liveness violation does not count. */
const CAUGHT_BY: Readonly<Record<string, readonly string[]>> = {
  'one promise elects': ['S3', 'S4'],
  'rules before the present one are ignored': ['S3', 'S4'],
  'the store follows a smaller cohort without a barrier': ['S4', 'S5'],
  'promoted before its synchronous names are set': ['S4', 'S5'],
  'an older term counts before the new one is established': ['S4', 'S5'],
  'the promise is not synced': ['S2'],
  'receive LSN taken for the end after a restart': ['S4'],
  'wall clock in the lease': ['S3'],
  'LSNs compared across timelines': ['S3', 'S4'],
  'a half-cloned member is electable': ['S4', 'S8'],
  'the veto of streaming replicas is ignored': ['V'],
  'names are changed while a change of the store is unsettled': ['S5'],
  'answered before isolated': ['S7'],
  'a cancelled wait counts as acknowledged': ['S4'],
  'no fence when the lease ends': ['S3'],
  'a primary that is not heard is replaced though there is a way to it': ['V'],
  'a lost commit is asked for without a boundary': ['C1'],
  'the boundary is taken after the promotion': ['C1'],
  'a commit without an answer is repeated': ['C2'],
};

/**
 * For mutations that few seeds expose, a seed that is known to have exposed it. The search starts there, but any seed
 * may succeed.
 */
const FIRST_SEED: Readonly<Record<string, number>> = {
  'one promise elects': 66,
  'the store follows a smaller cohort without a barrier': 169,
  'wall clock in the lease': 3230,
  'LSNs compared across timelines': 785,
  'a half-cloned member is electable': 919,
  'names are changed while a change of the store is unsettled': 2047,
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
