import { describe, expect, it } from 'vitest';
import { DEFAULT_FAILOVER_CONFIG, type MemberReport, toFailoverConfig } from '../../../src/cluster/index.ts';
import { DEFAULT_SETTINGS } from '../../../src/cluster/settings.ts';
import { decideNextActions, mayOldPrimaryServeReads } from '../../../src/failover/index.ts';
import { buildView, DEFAULT_RULE, NOW_MS, primary, replica, report } from '../view-builder.ts';

const LIFETIME_MS = DEFAULT_FAILOVER_CONFIG.viewLifetimeMs;
const CRASHED = { kind: 'stopped', crashed: true, cleanShutdown: false, timeline: 4, checkpointLsn: 1n } as const;
const CUT_OFF = report('n1', primary(), { openTerm: 7 });
const ELECTED = { term: 8, primary: 'n2', cohort: ['n3'], acks: 1, timeline: 5, established: false };

/** The view of n2, which has seen its election this long ago. */
function viewOfWinner(oldPrimary: MemberReport, ageMs: number, server = replica(), before = [DEFAULT_RULE]) {
  return buildView({
    self: 'n2',
    reports: [oldPrimary, report('n2', server, { promisedTerm: 8 })],
    state: { rule: { ...ELECTED, before } },
    local: { observed: { proposalAtMs: 0, ruleAtMs: NOW_MS - ageMs, intentAtMs: 0, primaryActiveAtMs: 0 } },
  });
}

describe('a new primary', () => {
  it('G4: outlasts every view that was confirmed before its election', () => {
    expect(mayOldPrimaryServeReads(viewOfWinner(CUT_OFF, LIFETIME_MS), NOW_MS)).toBe(true);
    expect(mayOldPrimaryServeReads(viewOfWinner(CUT_OFF, 1.1 * LIFETIME_MS), NOW_MS)).toBe(false);
  });

  it('waits for the last primary that routers have used, although a later one has stopped', () => {
    const before = [DEFAULT_RULE, { ...DEFAULT_RULE, primary: 'n2' }];
    expect(mayOldPrimaryServeReads(viewOfWinner(CUT_OFF, 0, replica(), before), NOW_MS)).toBe(true);
  });

  it.each([
    ['has crashed, and has promised the term', report('n1', CRASHED, { promisedTerm: 8 }), false],
    ['has lost its data', report('n1', { kind: 'absent' }, { promisedTerm: 8 }), false],
    ['has crashed, and may be restarted', report('n1', CRASHED), true],
    ['is being started', report('n1', CRASHED, { promisedTerm: 8, operation: { kind: 'starting' } }), true],
    ['has yet to be fenced', report('n1', primary(), { promisedTerm: 8 }), true],
  ])('waits, or not, if the old primary %s', (_, oldPrimary, waits) => {
    expect(mayOldPrimaryServeReads(viewOfWinner(oldPrimary, 0), NOW_MS)).toBe(waits);
  });

  it.each([
    ['has stopped', { ...CRASHED, crashed: false, timeline: 5 }, 'start-primary'],
    ['runs', primary({ timeline: 5, synchronousNames: 'ANY 1 (understudy_nobody)' }), 'begin-confirm'],
  ])('that %s after its promotion takes no step towards a commit during the wait', (_, server, step) => {
    const stepsAfter = (ageMs: number) =>
      decideNextActions(viewOfWinner(CUT_OFF, ageMs, server as never), NOW_MS).map(({ action }) => action.kind);
    expect(stepsAfter(LIFETIME_MS)).not.toContain(step);
    expect(stepsAfter(1.1 * LIFETIME_MS)).toContain(step);
  });

  it('is not taken for stalled while it waits for views with a long lifetime', () => {
    const stepsAfter = (ageMs: number) => {
      const view = viewOfWinner(CUT_OFF, ageMs);
      const own = report('n2', replica(), { promisedTerm: 8, operation: { kind: 'promoting' }, noProgressMs: ageMs });
      const waiting = {
        ...view,
        config: { ...view.config, viewLifetimeMs: 600_000 },
        members: { ...view.members, n2: { report: own, lastSeenAtMs: NOW_MS } },
        local: {
          ...view.local,
          busy: true,
          startedAtMs: -1e9,
          observed: { ...view.local.observed, primaryActiveAtMs: -1e9 },
        },
      };
      return decideNextActions(waiting, NOW_MS).map(({ action }) => action.kind);
    };
    expect(stepsAfter(630_000)).toEqual([]);
    expect(stepsAfter(1_200_000)).toEqual(['change-store']);
  });
});

it.each([
  [500, 500],
  [8000, 500],
  [32_000, 2000],
])('a lease of %i ms gives a view a lifetime of %i ms', (leaseMs, lifetimeMs) => {
  expect(toFailoverConfig({ ...DEFAULT_SETTINGS.failover, leaseMs }).viewLifetimeMs).toBe(lifetimeMs);
});
