import { expect, it } from 'vitest';
import { byTier } from '../../../../test/support/tier.ts';
import { type AgentDecision, type AgentView, computeLagBehindSource } from '../../src/failover/index.ts';
import type { SimAgent } from './cluster/agent.ts';
import { Mutation } from './mutations.ts';
import { REAL_RULES, TwoRegions } from './two-regions.ts';

const seeds = (count: number): number[] => Array.from({ length: count }, (_, i) => i + 1);

it.each(seeds(byTier({ quick: 10, full: 300 })))(
  'G2, G8: two regions lose no write unless that is accepted (seed %i)',
  seed => new TwoRegions(seed).run(),
);

class NeverLeavesHigherTimeline extends Mutation {
  override decisions(
    decisions: readonly AgentDecision[],
    _view: AgentView,
    { world, postgres }: SimAgent,
  ): readonly AgentDecision[] {
    return decisions.filter(
      ({ action }) => action.kind !== 'copy-source' || postgres.timeline <= world.findServer(action.host)!.timeline,
    );
  }
}

const acceptAnyShutdownRecord: typeof REAL_RULES.checkClusterPromotion = (state, reports, options) => {
  const leader = reports.get(state.rule!.primary);
  const { endsWithShutdown, servers = [] } = leader?.source ?? {};
  const hasSourceSteppedDown =
    servers.filter(({ role }) => role === 'replica').length === state.standby!.source.hosts.length;
  return leader && endsWithShutdown && hasSourceSteppedDown
    ? { kind: 'ready', loss: 'nothing-lost', lag: computeLagBehindSource(state, leader, reports) }
    : REAL_RULES.checkClusterPromotion(state, reports, options);
};

it.for<[string, string, Partial<typeof REAL_RULES>]>([
  ['a higher timeline never counts as diverged', 'R3', { mutation: new NeverLeavesHigherTimeline() }],
  [
    'the regions then swap roles on the strength of any shutdown record',
    'R2',
    {
      mutation: new NeverLeavesHigherTimeline(),
      checkClusterPromotion: acceptAnyShutdownRecord,
      findDemotionFork: (own, source) => (source.role === 'replica' ? null : REAL_RULES.findDemotionFork(own, source)),
    },
  ],
  [
    'a demotion does not look for writes',
    'R1',
    { requireSafeDemotion: (own, forkLsn) => REAL_RULES.requireSafeDemotion(own, forkLsn, null, false) },
  ],
])('the simulation notices if %s', { tags: 'slow' }, ([, code, rules]) => {
  const isCaught = (seed: number): boolean => {
    try {
      new TwoRegions(seed, { ...REAL_RULES, ...rules }).run();
      return false;
    } catch (error) {
      return (error as Error).message.startsWith(`${code}: `);
    }
  };
  expect(seeds(300).some(isCaught)).toBe(true);
});
