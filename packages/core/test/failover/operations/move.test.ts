import { describe, expect, it } from 'vitest';
import type { ClusterState, MemberReport } from '../../../src/cluster/index.ts';
import { nextMemberMoveStep, reassignCascadingReplicas } from '../../../src/failover/index.ts';
import { buildState, DEFAULT_RULE, healthyReports, memberSpec, primary, report, streaming } from '../view-builder.ts';

const MOVE = { from: 'n1', to: 'n3' };
const liveReports = (...reports: readonly MemberReport[]) =>
  new Map([...healthyReports(), ...reports].map(each => [each.id, each]));
const step = (move: typeof MOVE, state: Partial<ClusterState> = {}, reports = liveReports()) =>
  nextMemberMoveStep(buildState(state), reports, move);

describe('nextMemberMoveStep', () => {
  it('waits for the new member to join, clone, and enter the cohort', () => {
    expect(step({ from: 'n2', to: 'n4' })).toMatchObject({
      kind: 'wait',
      reason: expect.stringMatching(/^n4 has not joined yet/),
    });
    const members = { ...buildState().members, n4: memberSpec('n4') };
    expect(step({ from: 'n2', to: 'n4' }, { members })).toEqual({ kind: 'wait', reason: 'n4 is not responding' });
    expect(step({ from: 'n2', to: 'n4' }, { members }, liveReports(report('n4', { kind: 'absent' })))).toEqual({
      kind: 'wait',
      reason: 'n4 is absent',
    });
    expect(step({ from: 'n2', to: 'n4' }, { members }, liveReports(report('n4', streaming('n4'))))).toMatchObject({
      kind: 'wait',
      reason: 'n4 is not a synchronous standby yet',
    });
  });

  it('switches over if the old member is the primary, removes it, and finishes when it has left', () => {
    expect(step(MOVE)).toEqual({ kind: 'switchover', from: 'n1', to: 'n3' });
    const rule = { ...DEFAULT_RULE, primary: 'n3', cohort: ['n1', 'n2'] };
    const afterSwitchover = liveReports(report('n3', primary(), { openTerm: 7 }), report('n1', streaming('n1')));
    expect(step(MOVE, { rule }, afterSwitchover)).toEqual({ kind: 'remove', member: 'n1' });
    const leaving = { ...buildState().members, n1: memberSpec('n1', { lifecycle: 'leaving' }) };
    expect(step(MOVE, { rule, members: leaving }, afterSwitchover)).toEqual({ kind: 'wait', reason: 'n1 is leaving' });
    const { n1: _, ...left } = buildState().members;
    expect(step(MOVE, { rule, members: left }, afterSwitchover)).toEqual({ kind: 'done' });
  });

  it('G2: refuses if too few replicas would remain', () => {
    expect(step({ from: 'n2', to: 'n3' }, { rule: { ...DEFAULT_RULE, acks: 2 } })).toMatchObject({ kind: 'refused' });
    expect(step({ from: 'n2', to: 'n3' })).toEqual({ kind: 'remove', member: 'n2' });
  });

  it('waits for replicas that are still reconnecting after the switchover', () => {
    const rule = { ...DEFAULT_RULE, primary: 'n3', cohort: [], acks: 0 };
    const afterSwitchover = liveReports(
      report('n3', primary(), { openTerm: 7 }),
      report('n1', streaming('n1')),
      report('n2', streaming('n2')),
    );
    expect(step(MOVE, { rule }, afterSwitchover)).toEqual({
      kind: 'wait',
      reason: 'n2 is not a synchronous standby yet',
    });
  });

  it('refuses if the new member would have to be the primary but is not electable', () => {
    const members = { ...buildState().members, n3: memberSpec('n3', { nofailover: true }) };
    expect(step(MOVE, { members })).toMatchObject({ kind: 'refused' });
  });
});

describe('reassignCascadingReplicas', () => {
  it("points followers at the new member, and the new member at the old member's upstream", () => {
    const members = {
      n2: memberSpec('n2', { follows: 'n1' }),
      n3: memberSpec('n3', { follows: 'n2' }),
      n4: memberSpec('n4', { follows: 'n2' }),
      n5: memberSpec('n5', { follows: 'n3' }),
    };
    const follows = Object.values(reassignCascadingReplicas(members, { from: 'n2', to: 'n4' })).map(each => [
      each.id,
      each.follows,
    ]);
    expect(follows).toEqual([
      ['n2', 'n1'],
      ['n3', 'n4'],
      ['n4', 'n1'],
      ['n5', 'n3'],
    ]);
  });
});
