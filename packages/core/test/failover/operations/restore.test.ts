import { describe, expect, it } from 'vitest';
import type { ClusterState } from '../../../src/cluster/index.ts';
import { beginRestoredTerm, decideNextActions, resetStateForRestore } from '../../../src/failover/index.ts';
import { buildState, buildView, DEFAULT_RULE, NOW_MS, replica, report } from '../view-builder.ts';

const RESTORE = { member: 'n1', timeline: 14, atMs: 0 };
const KEPT = { postgres: { version: 3, values: { timezone: 'UTC' } }, secretsGeneration: 2, fromNewerVersion: [1] };

describe('the state after a restore', () => {
  const before = { ...buildState({ restarting: { n2: 1 } }), ...KEPT };

  it('has no primary on one machine, and keeps the settings and unknown fields', () => {
    expect(resetStateForRestore(before, '42')).toMatchObject({ ...KEPT, rule: null, restarting: undefined });
  });

  it('has a new term on several machines, and keeps the settings and unknown fields', () => {
    expect(beginRestoredTerm(before, RESTORE)).toMatchObject({
      ...KEPT,
      rule: { term: 8, primary: 'n1', timeline: 14, cohort: [], acks: 0 },
      restarting: undefined,
    });
  });

  it('makes writes wait for a replica with whenAlone: block, on one machine and on several', () => {
    const state = buildState({ durability: { ...before.durability, whenAlone: 'block' } });
    const rule = { primary: 'n1', cohort: ['n2', 'n3'], acks: 1 };
    expect(beginRestoredTerm(state, RESTORE).rule).toMatchObject(rule);
    const stopped = { kind: 'stopped', cleanShutdown: true, crashed: false, timeline: 14, checkpointLsn: 1n } as const;
    const reports = [report('n1', stopped), report('n2', { kind: 'absent' }), report('n3', { kind: 'absent' })];
    const proposal = { ...state.proposal!, by: 'n1' };
    const view = buildView({
      self: 'n1',
      reports,
      state: { ...resetStateForRestore(state, state.systemId!), proposal },
    });
    expect(decideNextActions(view, NOW_MS)).toMatchObject([{ action: { nextState: { rule } } }]);
  });

  it.each<[Partial<ClusterState>, RegExp]>([
    [{ rule: { ...DEFAULT_RULE, primary: 'n2' } }, /machine of n2/],
    [{ rule: { ...DEFAULT_RULE, established: false } }, /failover or switchover/],
    [{ proposal: { ...buildState().proposal!, term: 8 } }, /failover or switchover/],
    [{ rule: { ...DEFAULT_RULE, timeline: 14 } }, /changed too often/],
    [{ paused: { atMs: 0 } }, /paused/],
  ])('is refused with %j', (change, message) => {
    expect(() => beginRestoredTerm(buildState(change), RESTORE)).toThrow(message);
  });
});

describe('data from before a restore', () => {
  const restored = beginRestoredTerm(buildState(), RESTORE);

  it.each([
    [14, false],
    [undefined, true],
  ])('with restoredTimeline %s, is elected when data loss is accepted: %s', (restoredTimeline, isElected) => {
    const state: ClusterState = {
      ...restored,
      restoredTimeline,
      proposal: { ...restored.proposal!, term: 9, by: 'n2' },
      intent: { kind: 'failover', id: 'x', to: 'n2', acceptDataLoss: true, fromTerm: 8, atMs: 0 },
    };
    const reports = ['n1', 'n2'].map(id =>
      report(id, id === 'n1' ? { kind: 'absent' } : replica(), { promisedTerm: 9 }),
    );
    const decisions = decideNextActions(buildView({ self: 'n2', reports, state, silentMs: { n1: 60_000 } }), NOW_MS);
    expect(decisions.some(({ action }) => action.kind === 'change-store')).toBe(isElected);
  });

  it.each([
    [14, []],
    [undefined, ['promote']],
  ])("with restoredTimeline %s, leads the primary's agent to %j", (restoredTimeline, actions) => {
    const reports = [report('n1', replica(), { promisedTerm: 8 })];
    const view = buildView({ self: 'n1', reports, state: { ...restored, restoredTimeline } });
    expect(decideNextActions(view, NOW_MS).map(({ action }) => action.kind)).toEqual(actions);
  });
});
