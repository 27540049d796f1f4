import { describe, expect, it } from 'vitest';
import type { MemberReport, PeerReachability, ServerReport } from '../../../src/cluster/index.ts';
import {
  addOutcomeToProbeHistory,
  decideNextActions,
  type PeerProbeHistory,
  selectPeersToProbe,
  summarizeReachability,
  updateObservedMember,
} from '../../../src/failover/index.ts';
import {
  buildState,
  buildView,
  DEFAULT_RULE,
  memberSpec,
  NOW_MS,
  primary,
  replica,
  report,
  streaming,
  type ViewParts,
} from '../view-builder.ts';

const PARTITIONED: PeerReachability = { silentMs: 1800, reached: ['n2', 'n3'], refused: [], lost: ['n1'] };

/** The report of a replica that is configured to stream in this term, but receives nothing. */
const cutOff = (
  id: string,
  sight: Partial<PeerReachability> = {},
  server: ServerReport = replica({ followsAs: `${id}_t7` }),
): MemberReport =>
  report(id, server, { sight: { ...PARTITIONED, reached: PARTITIONED.reached.filter(each => each !== id), ...sight } });

const cluster = (
  n2: MemberReport,
  n3: MemberReport,
  n1: MemberReport = report('n1', primary({ senders: [] }), { openTerm: 7 }),
) => [n1, n2, n3];

const triggers = (parts: Partial<ViewParts>): readonly string[] =>
  decideNextActions(buildView({ self: 'n2', reports: cluster(cutOff('n2'), cutOff('n3')), ...parts }), NOW_MS).flatMap(
    ({ action }) =>
      action.kind === 'change-store' && action.nextState.proposal !== null && action.nextState.proposal.term > 7
        ? [action.nextState.proposal.trigger]
        : [],
  );

describe('a primary that is partitioned from its replicas', () => {
  it('is replaced when they cannot reach it but can reach each other', () => {
    expect(triggers({})).toEqual(['primary-unheard']);
    expect(triggers({ self: 'n3' })).toEqual([]);
  });

  it('stays while one of them receives messages from it, or might', () => {
    expect(
      triggers({
        reports: cluster(
          cutOff('n2'),
          report('n3', streaming('n3'), { sight: { ...PARTITIONED, silentMs: 20, lost: [] } }),
        ),
      }),
    ).toEqual([]);
    expect(triggers({ reports: cluster(cutOff('n2'), report('n3', { kind: 'starting' })) })).toEqual([]);
    expect(triggers({ reports: cluster(cutOff('n2'), report('n3', replica({ followsAs: 'n3_t7' }))) })).toEqual([]);
  });

  it('stays while one of them has not lost its probes of the primary', () => {
    expect(triggers({ reports: cluster(cutOff('n2'), cutOff('n3', { lost: [] })) })).toEqual([]);
    expect(triggers({ reports: cluster(cutOff('n2'), cutOff('n3', { lost: [], reached: ['n1', 'n2'] })) })).toEqual([]);
  });

  it('stays until they have received nothing for streamVetoMs', () => {
    expect(triggers({ reports: cluster(cutOff('n2'), cutOff('n3', { silentMs: 1400 })) })).toEqual([]);
  });

  it('stays if a possible successor is unreachable', () => {
    expect(triggers({ reports: cluster(cutOff('n2'), cutOff('n3', { reached: [] })) })).toEqual([]);
    expect(triggers({ reports: cluster(cutOff('n2', { reached: [] }), cutOff('n3')) })).toEqual([]);
  });

  it('is replaced if the unreachable replica is not electable', () => {
    const members = { n1: memberSpec('n1'), n2: memberSpec('n2'), n3: memberSpec('n3', { nofailover: true }) };
    expect(triggers({ state: { members }, reports: cluster(cutOff('n2', { reached: [] }), cutOff('n3')) })).toEqual([
      'primary-unheard',
    ]);
  });

  it('stays if the other replica lags too much to acknowledge soon', () => {
    const behind = replica({ followsAs: 'n3_t7', walEnd: { timeline: 4, lsn: 1000n, history: [] }, receiveLsn: 1000n });
    const ahead = replica({
      followsAs: 'n2_t7',
      walEnd: { timeline: 4, lsn: 100_000_000n, history: [] },
      receiveLsn: 100_000_000n,
    });
    expect(triggers({ reports: cluster(cutOff('n2', {}, ahead), cutOff('n3', {}, behind)) })).toEqual([]);
  });

  it('stays if a report of the partition is stale', () => {
    expect(triggers({ silentMs: { n3: 1200 } })).toEqual([]);
  });

  it('stays if a replica does not stream in the current term', () => {
    expect(triggers({ reports: cluster(cutOff('n2'), cutOff('n3', {}, replica({ followsAs: 'n3_t6' }))) })).toEqual([]);
  });

  it('is not replaced twice for this reason within flapBlockMs, but is after another kind of failover', () => {
    const record = {
      term: 7,
      primary: 'n1',
      timeline: 4,
      reason: '',
      detectMs: 0,
      raisedAtMs: 0,
      electedAtMs: 0,
      promotedAtMs: 0,
      establishedAtMs: 0,
      lostBytes: 0,
    };
    const history = (trigger: 'primary-unheard' | 'primary-lost') => ({ history: [{ ...record, trigger }] });
    expect(triggers({ state: history('primary-unheard') })).toEqual([]);
    expect(triggers({ state: history('primary-lost') })).toEqual(['primary-unheard']);
    const observed = { proposalAtMs: 0, ruleAtMs: NOW_MS - 61_000, intentAtMs: 0, primaryActiveAtMs: NOW_MS };
    expect(triggers({ state: history('primary-unheard'), local: { observed } })).toEqual(['primary-unheard']);
  });

  it('stays if acks is 0 or the term is not established', () => {
    expect(triggers({ state: { rule: { ...DEFAULT_RULE, cohort: [], acks: 0 } } })).toEqual([]);
    expect(triggers({ state: { rule: { ...DEFAULT_RULE, established: false, before: [DEFAULT_RULE] } } })).toEqual([]);
  });

  it('stays while an unresponsive cohort member might still acknowledge', () => {
    const members = { n1: memberSpec('n1'), n2: memberSpec('n2'), n3: memberSpec('n3'), n4: memberSpec('n4') };
    const reports = [...cluster(cutOff('n2'), cutOff('n3')), report('n4', streaming('n4'))];
    const state = (cohort: readonly string[]) => ({ members, rule: { ...DEFAULT_RULE, cohort } });
    expect(triggers({ state: state(['n2', 'n3', 'n4']), reports, silentMs: { n4: 9000 } })).toEqual([]);
    expect(triggers({ state: state(['n2', 'n3']), reports, silentMs: { n4: 9000 } })).toEqual(['primary-unheard']);
  });
});

describe('a primary that is partitioned from the store', () => {
  const lost = (n2: Partial<PeerReachability>, n3: Partial<PeerReachability>, silentMs: number) => {
    const stream = (id: string, sight: Partial<PeerReachability>): MemberReport =>
      report(id, streaming(id), { sight: { ...PARTITIONED, silentMs: 300, ...sight } });
    return triggers({
      reports: cluster(stream('n2', n2), stream('n3', n3), report('n1', primary())),
      silentMs: { n1: silentMs },
    });
  };

  it('is lost despite recent messages, if the replicas that received them cannot reach its machine', () => {
    expect(lost({}, {}, 1800)).toEqual(['primary-lost']);
  });

  it('is not lost while a replica reaches it, or before streamVetoMs has passed', () => {
    expect(lost({}, { lost: [] }, 1800)).toEqual([]);
    expect(lost({ lost: [] }, {}, 9000)).toEqual([]);
    expect(lost({}, {}, 1400)).toEqual([]);
  });

  it('is lost if its reports arrive but it receives no responses from the store', () => {
    const unanswered = report('n1', primary(), { unansweredMs: 1500 });
    const contact = { leaseMs: 1000, storeReconnectedAtMs: 0 };
    const first = updateObservedMember(
      undefined,
      report('n1', primary(), { unansweredMs: 200 }),
      NOW_MS - 1900,
      contact,
    );
    const last = updateObservedMember(first, unanswered, NOW_MS - 100, contact);
    expect(last).toEqual({ report: unanswered, lastSeenAtMs: NOW_MS - 100, lastTwoWayContactAtMs: NOW_MS - 1900 });
    // Just after a store outage, every member's first report looks like this.
    expect(
      updateObservedMember(first, unanswered, NOW_MS - 100, { ...contact, storeReconnectedAtMs: NOW_MS - 200 })
        .lastTwoWayContactAtMs,
    ).toBe(NOW_MS - 100);
    const view = buildView({ self: 'n2', reports: cluster(cutOff('n2'), cutOff('n3')) });
    const seen = (acks: number) => ({
      ...view,
      state: { ...view.state, rule: { ...DEFAULT_RULE, acks, cohort: acks > 0 ? DEFAULT_RULE.cohort : [] } },
      members: { ...view.members, n1: last },
    });
    const kinds = (acks: number) =>
      decideNextActions(seen(acks), NOW_MS).flatMap(({ action }) =>
        action.kind === 'change-store' ? [action.nextState.proposal?.trigger] : [],
      );
    expect(kinds(1)).toEqual(['primary-lost']);
    // With acks 0, any of these reports may have renewed its lease.
    expect(kinds(0)).toEqual([]);
  });
});

describe('peer probes', () => {
  const view = (parts: Partial<ViewParts> = {}) =>
    buildView({
      self: 'n2',
      reports: [report('n1', primary()), report('n2', streaming('n2')), report('n3', streaming('n3'))],
      ...parts,
    });

  it('run on a replica when it or another replica receives nothing from the primary', () => {
    expect(selectPeersToProbe(view(), 100, NOW_MS)).toEqual([]);
    expect(selectPeersToProbe(view(), 1200, NOW_MS)).toEqual(['n1', 'n3']);
    const other = [report('n1', primary()), report('n2', streaming('n2')), cutOff('n3', { silentMs: 1200 })];
    expect(selectPeersToProbe(view({ reports: other }), 100, NOW_MS)).toEqual(['n1', 'n3']);
    expect(selectPeersToProbe(view({ reports: other, silentMs: { n3: 5000 } }), 100, NOW_MS)).toEqual([]);
  });

  it('stop when all replicas receive messages again, even if they still report probe results', () => {
    const reports = [report('n1', primary()), cutOff('n2', { silentMs: 50 }), cutOff('n3', { silentMs: 60 })];
    expect(selectPeersToProbe(view({ reports }), 50, NOW_MS)).toEqual([]);
  });

  it('run while the primary has not reported for a while', () => {
    expect(selectPeersToProbe(view({ silentMs: { n1: 300 } }), 100, NOW_MS)).toEqual([]);
    expect(selectPeersToProbe(view({ silentMs: { n1: 1200 } }), 100, NOW_MS)).toEqual(['n1', 'n3']);
  });

  it('do not run on the primary, or when acks is 0', () => {
    expect(selectPeersToProbe(view({ self: 'n1' }), 5000, NOW_MS)).toEqual([]);
    expect(
      selectPeersToProbe(view({ state: buildState({ rule: { ...DEFAULT_RULE, acks: 0, cohort: [] } }) }), 5000, NOW_MS),
    ).toEqual([]);
  });

  it('count a peer as lost after two consecutive probes without a response', () => {
    const attempts = new Map<string, PeerProbeHistory>();
    const probe = (id: string, ...outcomes: readonly ('reached' | 'refused' | 'lost')[]): void => {
      for (const outcome of outcomes) attempts.set(id, addOutcomeToProbeHistory(attempts.get(id), outcome));
    };
    probe('n1', 'reached', 'lost');
    probe('n3', 'lost', 'lost');
    probe('n4', 'lost', 'lost', 'reached');
    probe('n5', 'lost', 'refused', 'lost');
    expect(summarizeReachability(7, attempts)).toEqual({ silentMs: 7, refused: [], reached: ['n4'], lost: ['n3'] });
  });
});
