import { describe, expect, it } from 'vitest';
import type { MemberReport } from '../../../src/cluster/index.ts';
import { type AgentAction, decideNextActions, isDelayingReplay } from '../../../src/failover/index.ts';
import {
  buildView,
  DEFAULT_HISTORY,
  DEFAULT_RULE,
  healthyReports,
  memberSpec,
  NOW_MS,
  primary,
  replica,
  report,
  streaming,
  type ViewParts,
} from '../view-builder.ts';

const actions = (parts: ViewParts): readonly AgentAction[] =>
  decideNextActions(buildView(parts), NOW_MS).map(({ action }) => action);

const delayed = memberSpec('n4', { applyDelayMs: 3_600_000 });
const members = { n1: memberSpec('n1'), n2: memberSpec('n2'), n3: memberSpec('n3'), n4: delayed };
/** A replica that has received more WAL than it has replayed, and whose end of WAL is unknown. */
const behind = { replayLsn: 500n, walEnd: null };
const withFourth = (n4: MemberReport, servers: Parameters<typeof healthyReports>[0] = {}): readonly MemberReport[] => [
  ...healthyReports(servers),
  n4,
];

describe('a delayed replica', () => {
  it('never joins the cohort, even without lag', () => {
    const sender = { ...primary().senders[0]!, applicationName: 'n4_t7' };
    const leader = primary({ senders: [...primary().senders, sender] });
    expect(
      actions({ self: 'n1', state: { members }, reports: withFourth(report('n4', streaming('n4')), { n1: leader }) }),
    ).toEqual([]);
  });

  it('is removed from the cohort if it joined before the delay was set', () => {
    const state = { members: { ...members, n3: memberSpec('n3', { applyDelayMs: 1 }) } };
    expect(actions({ self: 'n1', state, reports: withFourth(report('n4', streaming('n4'))) })).toEqual([
      { kind: 'set-synchronous-names', synchronousNames: 'ANY 1 (n2_t7)' },
    ]);
  });

  it('follows the primary before its end of WAL is known', () => {
    const parts = { self: 'n4', state: { members }, reports: withFourth(report('n4', replica(behind))) };
    expect(actions(parts)).toMatchObject([{ kind: 'follow', from: 'n1', applicationName: 'n4_t7' }]);
    const undelayed = { ...parts, state: { members: { ...members, n4: memberSpec('n4') } } };
    expect(actions(undelayed)).toEqual([]);
  });

  it('is not cloned again for not streaming while it still has WAL to replay', () => {
    const n4 = (change: Parameters<typeof replica>[0]) => report('n4', replica({ followsAs: 'n4_t7', ...change }));
    const starved = (change: Parameters<typeof replica>[0]) =>
      actions({
        self: 'n4',
        state: { members },
        reports: withFourth(n4(change)),
        local: { lastStreamedAtMs: { n4: 0 } },
      }).map(({ kind }) => kind);
    expect(starved(behind)).toEqual([]);
    expect(starved({ replayLsn: 500n })).toEqual([]);
  });

  it('does not hold up an election', () => {
    const state = {
      members,
      proposal: { term: 8, by: 'n2', trigger: 'primary-exited', atMs: 0, noticedMs: 0 },
    } as const;
    const vote = (id: string) => report(id, replica(), { promisedTerm: 8 });
    const waiting = report('n4', replica(behind), { promisedTerm: 8 });
    const reports = [report('n1', primary()), vote('n2'), vote('n3'), waiting];
    const local = { observed: { proposalAtMs: NOW_MS - 10, ruleAtMs: 0, intentAtMs: 0, primaryActiveAtMs: 0 } };
    expect(actions({ self: 'n2', state, reports, local, silentMs: { n1: 5000 } })).toMatchObject([
      { kind: 'change-store', nextState: { rule: { term: 8, primary: 'n2', cohort: ['n3'] } } },
    ]);
  });

  it('is refused as a switchover target', () => {
    const intent = { kind: 'switchover', id: 'w', to: 'n4', fromTerm: 7, atMs: 0 } as const;
    expect(
      actions({ self: 'n1', state: { members, intent }, reports: withFourth(report('n4', streaming('n4'))) }),
    ).toMatchObject([{ kind: 'change-store', nextState: { intent: null, rule: DEFAULT_RULE } }]);
  });
});

describe('isDelayingReplay', () => {
  it('is true only for a delayed replica that has WAL to replay and does not stream', () => {
    expect(isDelayingReplay(delayed, replica(behind))).toBe(true);
    expect(
      isDelayingReplay(
        delayed,
        replica({ replayLsn: 999n, walEnd: { timeline: 4, lsn: 1000n, history: DEFAULT_HISTORY } }),
      ),
    ).toBe(true);
    expect(isDelayingReplay(delayed, replica())).toBe(false);
    expect(isDelayingReplay(delayed, streaming('n4', behind))).toBe(false);
    expect(isDelayingReplay(memberSpec('n4'), replica(behind))).toBe(false);
  });
});
