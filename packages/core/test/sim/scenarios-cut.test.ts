import { describe, expect, it } from 'vitest';
import { Story } from './scenario.ts';

const TWO_ACKS = { mode: 'quorum', acks: 2, whenAlone: 'continue', acksFrom: 'any-zone', maxLossBytes: 0 } as const;

describe('a primary that is partitioned from its replicas while all reach the store', () => {
  it('is replaced by a reachable member, and follows it when the partition ends', () => {
    const story = new Story();
    story.befalls('n1', 'cut-members');
    expect(story.failsOver()).toBeLessThan(3000);
    expect(story.state.history.at(-1)?.trigger).toBe('primary-unheard');
    expect(story.server('n1').leads).toBe(false);
    story.acknowledges();
    story.passes(5000);
    expect(story.term).toBe(2);
    story.mends();
  });

  it('is replaced in a one-way partition, in either direction', () => {
    // The parity of the duration selects the direction that is cut.
    for (const forMs of [1e6, 1e6 + 1]) {
      const story = new Story({ config: { replicaTimeoutMs: 5000 } });
      story.befalls('n1', 'cut-pair-one-way', forMs, 'n2');
      story.befalls('n1', 'cut-pair-one-way', forMs, 'n3');
      expect(story.failsOver()).toBeLessThan(5000);
      story.acknowledges();
      story.mends();
    }
  });

  it('stays while enough replicas acknowledge', () => {
    const story = new Story();
    story.befalls('n1', 'cut-pair', 1e9, 'n2');
    story.passes(10_000);
    expect([story.term, story.state.rule?.cohort]).toEqual([1, ['n3']]);
    story.acknowledges();
    story.mends();
  });

  it('is replaced when fewer than acks replicas reach it and another member is reached by enough', () => {
    const story = new Story({ members: 4, durability: TWO_ACKS });
    story.befalls('n1', 'cut-pair', 1e9, 'n2');
    story.befalls('n1', 'cut-pair', 1e9, 'n3');
    expect(story.failsOver()).toBeLessThan(3000);
    story.acknowledges();
    story.mends();
  });

  it('stays when no other member would be reached by enough replicas', () => {
    const story = new Story({ durability: TWO_ACKS });
    story.befalls('n1', 'cut-pair', 1e9, 'n2');
    story.passes(10_000);
    expect([story.term, story.state.rule?.cohort, story.state.rule?.acks]).toEqual([1, ['n3'], 1]);
    story.mends();
  });

  it('is replaced while another machine is down, once that member has left the cohort', () => {
    const story = new Story({ members: 4 });
    story.befalls('n4', 'crash-host');
    story.awaits('n4 has left', () => story.state.rule?.cohort.join() === 'n2,n3' && story.world.leader!.namesInForce());
    story.befalls('n1', 'cut-members');
    expect(story.failsOver()).toBeLessThan(4000);
    story.acknowledges();
    story.mends();
  });

  it('continues alone when the replicas cannot reach each other either', () => {
    const story = new Story();
    story.befalls('n1', 'cut-all');
    story.awaits('the cohort is empty', () => story.state.rule?.acks === 0, 6000);
    story.acknowledges();
    story.passes(10_000);
    expect(story.term).toBe(1);
    story.mends();
  });

  it('stays while its replicas are only frozen or starting', () => {
    for (const kind of ['disk-frozen', 'crash-both', 'stop-postgres'] as const) {
      const story = new Story();
      story.befalls('n2', kind, 6000);
      story.befalls('n3', kind, 6000);
      story.passes(12_000);
      expect([kind, story.term, story.primary]).toEqual([kind, 1, 'n1']);
      story.mends();
    }
  });

  it('is not replaced a second time on a flapping network', () => {
    const story = new Story();
    story.befalls('n1', 'cut-members', 4000);
    story.failsOver();
    story.passes(3000);
    story.heals();
    const { primary, term } = story;
    story.befalls(primary, 'cut-members');
    story.awaits('the cohort is empty', () => story.state.rule?.acks === 0, 6000);
    story.acknowledges();
    story.passes(10_000);
    expect(story.term).toBe(term);
    story.mends();
  });

  it('is replaced by the only electable member', () => {
    const story = new Story({ specs: { n3: { nofailover: true } } });
    story.befalls('n1', 'cut-members');
    expect(story.failsOver()).toBeLessThan(3000);
    expect(story.primary).toBe('n2');
    story.mends();
  });
});
