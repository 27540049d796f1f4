import { readdirSync, readFileSync } from 'node:fs';
import { describe, expect, it } from 'vitest';
import { Story } from './scenario.ts';

describe('known causes of stalls and needless failovers', () => {
  it('14. an agent restart causes no election while its PostgreSQL keeps streaming', () => {
    const story = new Story();
    for (let i = 0; i < 5; i++) {
      story.befalls('n1', 'crash-agent', 3000);
      story.passes(6000);
    }
    expect(story.term).toBe(1);
    story.acknowledges();
  });

  it('15. a full disk causes exactly one failover', () => {
    const story = new Story();
    story.befalls('n1', 'disk-full');
    expect(story.failsOver()).toBeLessThan(4000);
    const { term } = story;
    story.passes(20_000);
    expect(story.term).toBe(term);
    story.mends();
  });

  it('15b. a full disk causes no failover soon after another while the primary still responds', () => {
    const story = new Story();
    story.befalls('n1', 'crash-host', 1500);
    story.failsOver();
    story.heals();
    const { term, primary } = story;
    story.befalls(primary, 'disk-full');
    story.passes(20_000);
    expect(story.term).toBe(term);
    expect(story.alarms).toContain('primary-disk-full');
    story.failsOver(60_000);
    story.mends();
  });

  it('16. a postmaster that is stopped but still accepts connections is replaced', () => {
    const story = new Story();
    story.befalls('n1', 'stop-postgres', 8000);
    expect(story.failsOver()).toBeLessThan(3000);
    story.mends();
  });

  it('16b. a frozen machine is replaced, and is no longer a primary when it resumes', () => {
    const story = new Story();
    story.befalls('n1', 'stop-both', 8000);
    expect(story.failsOver()).toBeLessThan(3500);
    story.passes(8000);
    expect(story.server('n1').leads).toBe(false);
    story.mends();
  });

  it('17. a frozen disk causes a failover although its agent still reports', () => {
    const story = new Story();
    story.befalls('n1', 'disk-frozen');
    expect(story.failsOver()).toBeLessThan(4000);
    story.mends();
  });

  it('18. a frozen agent with a healthy PostgreSQL causes no failover', () => {
    const story = new Story();
    story.befalls('n1', 'stop-agent', 20_000);
    for (let i = 0; i < 6; i++) {
      story.passes(3000);
      story.acknowledges();
    }
    expect(story.term).toBe(1);
  });

  it('19. a shutdown that hangs is aborted at its timeout', () => {
    const story = new Story();
    story.world.routersDrained = true;
    story.befalls('n3', 'stop-postgres');
    story.orders('switchover', 'n2');
    expect(story.failsOver()).toBeLessThan(5000);
    expect(story.state.history.at(-1)?.primary).toBe('n2');
    story.mends();
  });

  it('20. any member finishes the election of a proposer that dies, using only the store', () => {
    const story = new Story({
      members: 5,
      durability: { mode: 'quorum', acks: 2, whenAlone: 'continue', acksFrom: 'any-zone', maxLossBytes: 0 },
    });
    story.befalls('n1', 'crash-host');
    story.awaits('the term is raised', () => (story.state.proposal?.term ?? 0) > 1, 5000);
    story.befalls(story.state.proposal!.by, 'crash-host');
    story.failsOver();
    story.mends();
  });

  it('20b. a winner that dies before it is promoted is replaced', () => {
    const story = new Story({
      members: 5,
      durability: { mode: 'quorum', acks: 2, whenAlone: 'continue', acksFrom: 'any-zone', maxLossBytes: 0 },
    });
    story.befalls('n1', 'crash-host');
    story.awaits('somebody is elected', () => story.term === 2, 5000);
    story.befalls(story.primary, 'crash-host');
    story.failsOver();
    story.mends();
  });

  it('20c. a winner whose agent dies before the promotion is replaced, even if replicas have connected to it', () => {
    const story = new Story({
      members: 5,
      durability: { mode: 'quorum', acks: 2, whenAlone: 'continue', acksFrom: 'any-zone', maxLossBytes: 0 },
    });
    story.befalls('n1', 'crash-host');
    story.awaits('the term is raised', () => (story.state.proposal?.term ?? 0) > 1, 5000);
    while (story.term === 1) story.passes(0.5);
    const winner = story.primary;
    story.befalls(winner, 'crash-agent');
    story.awaits('a connection to the winner', () => story.server(winner).connections.size > 0);
    expect(story.server(winner).leads).toBe(false);
    story.failsOver();
    story.mends();
  });

  it('21. a primary that is partitioned from its only replica continues alone after the replica timeout', () => {
    const story = new Story({ members: 2 });
    story.befalls('n1', 'cut-pair', 1e9, 'n2');
    story.awaits('the cohort is empty', () => story.state.rule?.acks === 0, 6000);
    story.acknowledges();
    expect(story.term).toBe(1);
    story.mends();
    expect(story.state.rule?.cohort).toEqual(['n2']);
  });

  it('21b. with whenAlone: block it blocks writes instead, and raises an alarm', () => {
    const story = new Story({
      members: 2,
      durability: { mode: 'quorum', acks: 1, whenAlone: 'block', acksFrom: 'any-zone', maxLossBytes: 0 },
    });
    story.befalls('n1', 'cut-pair', 1e9, 'n2');
    story.passes(200);
    story.acknowledgesNothing(10_000);
    expect(story.alarms).toContain('writes-blocked');
    story.mends();
  });

  it('22. an old primary that reboots never runs as a primary', () => {
    const story = new Story();
    story.befalls('n1', 'crash-host', 6000);
    story.failsOver();
    const { primary } = story;
    for (let i = 0; i < 200; i++) {
      story.passes(50);
      expect(story.server('n1').leads).toBe(false);
    }
    expect(story.primary).toBe(primary);
    story.mends();
  });

  it('23. a demoted primary withdraws its open term, so that routers leave it (the proxy closes the connections)', () => {
    const story = new Story();
    story.world.routersDrained = true;
    story.orders('switchover', 'n3');
    expect(story.failsOver()).toBeLessThan(1500);
    story.heals();
    expect(story.primary).toBe('n3');
    expect(story.world.store.reports.get('n1')?.report.openTerm).toBeNull();
    expect(story.world.store.reports.get('n3')?.report.openTerm).toBe(story.term);
  });

  it('24. during a 43-second partition one side continues, and the other rejoins automatically', () => {
    const story = new Story({
      members: 5,
      durability: { mode: 'quorum', acks: 2, whenAlone: 'continue', acksFrom: 'any-zone', maxLossBytes: 0 },
    });
    story.befalls('n1', 'isolate', 43_000);
    expect(story.failsOver()).toBeLessThan(4000);
    for (let i = 0; i < 20; i++) {
      story.passes(2000);
      story.acknowledges();
    }
    story.heals();
    expect(story.primary).not.toBe('n1');
  });

  it('25. the failover logic has no attack surface of its own: it opens no connection, reads no clock and uses no randomness', () => {
    const folder = new URL('../../src/failover/', import.meta.url);
    const names = readdirSync(folder, { recursive: true, encoding: 'utf8' }).filter(name => name.endsWith('.ts'));
    const sources = names.map(name => readFileSync(new URL(name, folder), 'utf8'));
    expect(sources.length).toBeGreaterThan(10);
    for (const source of sources) expect(source).not.toMatch(/from 'node:|\bDate\b|Math\.random|setTimeout|Promise<|process\.|fetch\(/);
  });

  it('a refused switchover affects no member', () => {
    const story = new Story();
    story.befalls('n2', 'stop-agent', 10_000);
    story.passes(1500);
    story.orders('switchover', 'n2');
    story.awaits('it is refused', () => story.state.intent === null, 2000);
    expect([story.term, story.server('n1').leads, story.server('n1').shuttingDown]).toEqual([1, true, false]);
  });

  it('a pause defers the failover until the cluster is resumed', () => {
    const story = new Story();
    story.befalls('n1', 'pause', 10_000);
    story.passes(1000);
    story.befalls('n1', 'crash-host', 20_000);
    story.passes(8000);
    expect(story.term).toBe(1);
    story.failsOver(15_000);
    story.mends();
  });
});
