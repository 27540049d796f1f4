import { describe, expect, it } from 'vitest';
import type { MemberReport, ServerReport, Sight } from '../../src/cluster/index.ts';
import { type Attempts, decide, hear, lookoutFor, noteAttempt, sightOf } from '../../src/failover/index.ts';
import { NOW, primary, replica, report, RULE, spec, streaming, stateOf, type ViewParts, viewOf } from './view-builder.ts';

const CUT: Sight = { silentMs: 1800, reached: ['n2', 'n3'], lost: ['n1'] };

/** The report of a replica that is configured to stream in this term, but receives nothing. */
const deaf = (id: string, sight: Partial<Sight> = {}, server: ServerReport = replica({ followsAs: `${id}_t7` })): MemberReport =>
  report(id, server, { sight: { ...CUT, reached: CUT.reached.filter(each => each !== id), ...sight } });

const cluster = (n2: MemberReport, n3: MemberReport, n1: MemberReport = report('n1', primary({ senders: [] }), { openTerm: 7 })) => [
  n1,
  n2,
  n3,
];

const triggers = (parts: Partial<ViewParts>): readonly string[] =>
  decide(viewOf({ self: 'n2', reports: cluster(deaf('n2'), deaf('n3')), ...parts }), NOW).flatMap(({ action }) =>
    action.kind === 'change-store' && action.next.proposal !== null && action.next.proposal.term > 7 ? [action.next.proposal.trigger] : [],
  );

describe('a primary that is partitioned from its replicas', () => {
  it('is replaced when they cannot reach it but can reach each other', () => {
    expect(triggers({})).toEqual(['primary-unheard']);
    expect(triggers({ self: 'n3' })).toEqual([]);
  });

  it('stays while one of them receives messages from it, or might', () => {
    expect(
      triggers({ reports: cluster(deaf('n2'), report('n3', streaming('n3'), { sight: { ...CUT, silentMs: 20, lost: [] } })) }),
    ).toEqual([]);
    expect(triggers({ reports: cluster(deaf('n2'), report('n3', { kind: 'starting', sinceMs: 100 })) })).toEqual([]);
    expect(triggers({ reports: cluster(deaf('n2'), report('n3', replica({ followsAs: 'n3_t7' }))) })).toEqual([]);
  });

  it('stays while one of them has not lost its probes of the primary', () => {
    expect(triggers({ reports: cluster(deaf('n2'), deaf('n3', { lost: [] })) })).toEqual([]);
    expect(triggers({ reports: cluster(deaf('n2'), deaf('n3', { lost: [], reached: ['n1', 'n2'] })) })).toEqual([]);
  });

  it('stays until they have received nothing for streamVetoMs', () => {
    expect(triggers({ reports: cluster(deaf('n2'), deaf('n3', { silentMs: 1400 })) })).toEqual([]);
  });

  it('stays if a possible successor is unreachable', () => {
    expect(triggers({ reports: cluster(deaf('n2'), deaf('n3', { reached: [] })) })).toEqual([]);
    expect(triggers({ reports: cluster(deaf('n2', { reached: [] }), deaf('n3')) })).toEqual([]);
  });

  it('is replaced if the unreachable replica is not electable', () => {
    const members = { n1: spec('n1'), n2: spec('n2'), n3: spec('n3', { nofailover: true }) };
    expect(triggers({ state: { members }, reports: cluster(deaf('n2', { reached: [] }), deaf('n3')) })).toEqual(['primary-unheard']);
  });

  it('stays if the other replica lags too much to acknowledge soon', () => {
    const behind = replica({ followsAs: 'n3_t7', walEnd: { timeline: 4, lsn: 1000n, history: [] }, receiveLsn: 1000n });
    const ahead = replica({ followsAs: 'n2_t7', walEnd: { timeline: 4, lsn: 100_000_000n, history: [] }, receiveLsn: 100_000_000n });
    expect(triggers({ reports: cluster(deaf('n2', {}, ahead), deaf('n3', {}, behind)) })).toEqual([]);
  });

  it('stays if a report of the partition is stale', () => {
    expect(triggers({ silentMs: { n3: 1200 } })).toEqual([]);
  });

  it('stays if a replica does not stream in the current term', () => {
    expect(triggers({ reports: cluster(deaf('n2'), deaf('n3', {}, replica({ followsAs: 'n3_t6' }))) })).toEqual([]);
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
    const seen = { proposalAtMs: 0, ruleAtMs: NOW - 61_000, intentAtMs: 0, leadingAtMs: NOW };
    expect(triggers({ state: history('primary-unheard'), local: { seen } })).toEqual(['primary-unheard']);
  });

  it('stays if acks is 0 or the term is not established', () => {
    expect(triggers({ state: { rule: { ...RULE, cohort: [], acks: 0 } } })).toEqual([]);
    expect(triggers({ state: { rule: { ...RULE, established: false, before: [RULE] } } })).toEqual([]);
  });

  it('stays while an unresponsive cohort member might still acknowledge', () => {
    const members = { n1: spec('n1'), n2: spec('n2'), n3: spec('n3'), n4: spec('n4') };
    const reports = [...cluster(deaf('n2'), deaf('n3')), report('n4', streaming('n4'))];
    const state = (cohort: readonly string[]) => ({ members, rule: { ...RULE, cohort } });
    expect(triggers({ state: state(['n2', 'n3', 'n4']), reports, silentMs: { n4: 9000 } })).toEqual([]);
    expect(triggers({ state: state(['n2', 'n3']), reports, silentMs: { n4: 9000 } })).toEqual(['primary-unheard']);
  });
});

describe('a primary that is partitioned from the store', () => {
  const lost = (n2: Partial<Sight>, n3: Partial<Sight>, silentMs: number) => {
    const stream = (id: string, sight: Partial<Sight>): MemberReport =>
      report(id, streaming(id), { sight: { ...CUT, silentMs: 300, ...sight } });
    return triggers({ reports: cluster(stream('n2', n2), stream('n3', n3), report('n1', primary())), silentMs: { n1: silentMs } });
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
    const shouting = report('n1', primary(), { unansweredMs: 1500 });
    const hearer = { leaseMs: 1000, storeBackAtMs: 0 };
    const first = hear(undefined, report('n1', primary(), { unansweredMs: 200 }), NOW - 1900, hearer);
    const last = hear(first, shouting, NOW - 100, hearer);
    expect(last).toEqual({ report: shouting, heardAtMs: NOW - 100, takesPartAtMs: NOW - 1900 });
    // Just after a store outage, every member's first report looks like this.
    expect(hear(first, shouting, NOW - 100, { ...hearer, storeBackAtMs: NOW - 200 }).takesPartAtMs).toBe(NOW - 100);
    const view = viewOf({ self: 'n2', reports: cluster(deaf('n2'), deaf('n3')) });
    const seen = (acks: number) => ({
      ...view,
      state: { ...view.state, rule: { ...RULE, acks, cohort: acks > 0 ? RULE.cohort : [] } },
      members: { ...view.members, n1: last },
    });
    const kinds = (acks: number) =>
      decide(seen(acks), NOW).flatMap(({ action }) => (action.kind === 'change-store' ? [action.next.proposal?.trigger] : []));
    expect(kinds(1)).toEqual(['primary-lost']);
    // With acks 0, any of these reports may have renewed its lease.
    expect(kinds(0)).toEqual([]);
  });
});

describe('peer probes', () => {
  const view = (parts: Partial<ViewParts> = {}) =>
    viewOf({ self: 'n2', reports: [report('n1', primary()), report('n2', streaming('n2')), report('n3', streaming('n3'))], ...parts });

  it('run on a replica when it or another replica receives nothing from the primary', () => {
    expect(lookoutFor(view(), 100, NOW)).toEqual([]);
    expect(lookoutFor(view(), 1200, NOW)).toEqual(['n1', 'n3']);
    const other = [report('n1', primary()), report('n2', streaming('n2')), deaf('n3', { silentMs: 1200 })];
    expect(lookoutFor(view({ reports: other }), 100, NOW)).toEqual(['n1', 'n3']);
    expect(lookoutFor(view({ reports: other, silentMs: { n3: 5000 } }), 100, NOW)).toEqual([]);
  });

  it('stop when all replicas receive messages again, even if they still report probe results', () => {
    const reports = [report('n1', primary()), deaf('n2', { silentMs: 50 }), deaf('n3', { silentMs: 60 })];
    expect(lookoutFor(view({ reports }), 50, NOW)).toEqual([]);
  });

  it('run while the primary has not reported for a while', () => {
    expect(lookoutFor(view({ silentMs: { n1: 300 } }), 100, NOW)).toEqual([]);
    expect(lookoutFor(view({ silentMs: { n1: 1200 } }), 100, NOW)).toEqual(['n1', 'n3']);
  });

  it('do not run on the primary, or when acks is 0', () => {
    expect(lookoutFor(view({ self: 'n1' }), 5000, NOW)).toEqual([]);
    expect(lookoutFor(view({ state: stateOf({ rule: { ...RULE, acks: 0, cohort: [] } }) }), 5000, NOW)).toEqual([]);
  });

  it('count a peer as lost after two consecutive probes without a response', () => {
    const attempts = new Map<string, Attempts>();
    const tries = (id: string, ...outcomes: readonly ('reached' | 'refused' | 'lost')[]): void => {
      for (const outcome of outcomes) attempts.set(id, noteAttempt(attempts.get(id), outcome));
    };
    tries('n1', 'reached', 'lost');
    tries('n3', 'lost', 'lost');
    tries('n4', 'lost', 'lost', 'reached');
    tries('n5', 'lost', 'refused', 'lost');
    expect(sightOf(7, attempts)).toEqual({ silentMs: 7, refused: [], reached: ['n4'], lost: ['n3'] });
  });
});
