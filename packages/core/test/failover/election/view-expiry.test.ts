import { describe, expect, it } from 'vitest';
import { DEFAULT_FAILOVER_CONFIG, type MemberReport, toFailoverConfig } from '../../../src/cluster/index.ts';
import { DEFAULT_SETTINGS } from '../../../src/cluster/settings.ts';
import { decideNextActions, updateLocalMember } from '../../../src/failover/index.ts';
import { buildView, DEFAULT_RULE, NOW_MS, primary, replica, report, type ViewParts } from '../view-builder.ts';

const LIFETIME_MS = DEFAULT_FAILOVER_CONFIG.viewLifetimeMs;
const PROPOSAL = { term: 8, by: 'n2', trigger: 'operator', atMs: 0, noticedMs: 0 } as const;
const CRASHED = { kind: 'stopped', crashed: true, cleanShutdown: false, timeline: 4, checkpointLsn: 1n } as const;
const CUT_OFF = report('n1', primary(), { openTerm: 7 });

/** Returns true if n2 concludes the election, when n2 and n3 have voted this long ago. */
function elects(oldPrimary: MemberReport, agesMs: readonly number[], state: ViewParts['state'] = {}): boolean {
  const votes = ['n2', 'n3'].slice(0, agesMs.length).map(id => report(id, replica(), { promisedTerm: 8 }));
  const view = buildView({
    self: 'n2',
    reports: [oldPrimary, ...votes],
    state: { proposal: PROPOSAL, ...state },
    silentMs: oldPrimary === CUT_OFF ? { n1: 60_000 } : {},
  });
  const members = { ...view.members };
  for (const [i, vote] of votes.entries())
    members[vote.id] = updateLocalMember(updateLocalMember(undefined, vote, NOW_MS - agesMs[i]!), vote, NOW_MS);
  return decideNextActions({ ...view, members }, NOW_MS).some(({ inputs }) => inputs['primary'] === 'n2');
}

describe('an election', () => {
  it('G4: outlasts every view that was confirmed before the last vote of its quorum', () => {
    expect(elects(CUT_OFF, [60_000, LIFETIME_MS])).toBe(false);
    expect(elects(CUT_OFF, [LIFETIME_MS, 60_000])).toBe(false);
    expect(elects(CUT_OFF, [1.1 * LIFETIME_MS, 1.1 * LIFETIME_MS])).toBe(true);
  });

  it('waits as well if it accepts data loss', () => {
    const intent = { kind: 'failover', id: 'a', fromTerm: 7, to: null, acceptDataLoss: true } as never;
    expect(elects(CUT_OFF, [LIFETIME_MS], { intent })).toBe(false);
    expect(elects(CUT_OFF, [1.1 * LIFETIME_MS], { intent })).toBe(true);
  });

  it.each([
    ['has crashed, and has promised the term', report('n1', CRASHED, { promisedTerm: 8 }), true],
    ['has lost its data', report('n1', { kind: 'absent' }, { promisedTerm: 8 }), true],
    ['has crashed, and may be restarted', report('n1', CRASHED), false],
    ['is being started', report('n1', CRASHED, { promisedTerm: 8, operation: { kind: 'starting' } }), false],
    ['has yet to be fenced', report('n1', primary(), { promisedTerm: 8 }), false],
  ])('ends at once if the old primary %s: %#', (_, oldPrimary, isElected) => {
    expect(elects(oldPrimary, [0, 0])).toBe(isElected);
  });

  it('does not wait for a primary that routers have never used', () => {
    expect(elects(CUT_OFF, [0, 0], { rule: { ...DEFAULT_RULE, established: false } })).toBe(true);
  });
});

it.each([
  [500, 500],
  [8000, 500],
  [32_000, 2000],
])('a lease of %i ms gives a view a lifetime of %i ms', (leaseMs, lifetimeMs) => {
  expect(toFailoverConfig({ ...DEFAULT_SETTINGS.failover, leaseMs }).viewLifetimeMs).toBe(lifetimeMs);
});
