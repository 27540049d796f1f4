import { readdirSync, readFileSync } from 'node:fs';
import { describe, expect, it } from 'vitest';
import { ScriptedCluster } from './scripted-cluster.ts';

describe('known causes of stalls and needless failovers', () => {
  it('14. an agent restart causes no election while its PostgreSQL keeps streaming', () => {
    const cluster = new ScriptedCluster();
    for (let i = 0; i < 5; i++) {
      cluster.inject('n1', 'crash-agent', 3000);
      cluster.advance(6000);
    }
    expect(cluster.term).toBe(1);
    cluster.expectWriteAcknowledged();
  });

  it('15. a full disk causes exactly one failover', () => {
    const cluster = new ScriptedCluster();
    cluster.inject('n1', 'disk-full');
    expect(cluster.waitForFailover()).toBeLessThan(4000);
    const { term } = cluster;
    cluster.advance(20_000);
    expect(cluster.term).toBe(term);
    cluster.healAndRecover();
  });

  it('15b. a full disk causes no failover soon after another while the primary still responds', () => {
    const cluster = new ScriptedCluster();
    cluster.inject('n1', 'crash-host', 1500);
    cluster.waitForFailover();
    cluster.waitUntilHealthy();
    const { term, primary } = cluster;
    cluster.inject(primary, 'disk-full');
    cluster.advance(20_000);
    expect(cluster.term).toBe(term);
    expect(cluster.alarms).toContain('primary-disk-full');
    cluster.waitForFailover(60_000);
    cluster.healAndRecover();
  });

  it('16. a postmaster that is stopped but still accepts connections is replaced', () => {
    const cluster = new ScriptedCluster();
    cluster.inject('n1', 'stop-postgres', 8000);
    expect(cluster.waitForFailover()).toBeLessThan(3000);
    cluster.healAndRecover();
  });

  it('16b. a frozen machine is replaced, and is no longer a primary when it resumes', () => {
    const cluster = new ScriptedCluster();
    cluster.inject('n1', 'stop-both', 8000);
    expect(cluster.waitForFailover()).toBeLessThan(3500);
    cluster.advance(8000);
    expect(cluster.server('n1').isPrimary).toBe(false);
    cluster.healAndRecover();
  });

  it('17. a frozen disk causes a failover although its agent still reports', () => {
    const cluster = new ScriptedCluster();
    cluster.inject('n1', 'disk-frozen');
    expect(cluster.waitForFailover()).toBeLessThan(4000);
    cluster.healAndRecover();
  });

  it('18. a frozen agent with a healthy PostgreSQL causes no failover', () => {
    const cluster = new ScriptedCluster();
    cluster.inject('n1', 'stop-agent', 20_000);
    for (let i = 0; i < 6; i++) {
      cluster.advance(3000);
      cluster.expectWriteAcknowledged();
    }
    expect(cluster.term).toBe(1);
  });

  it('19. a shutdown that hangs is aborted at its timeout', () => {
    // With the default seed, a slow store and a slow crash recovery coincide, and the switchover is refused.
    const cluster = new ScriptedCluster({ seed: 8 });
    cluster.world.routersDrained = true;
    cluster.inject('n3', 'stop-postgres');
    cluster.request('switchover', 'n2');
    expect(cluster.waitForFailover()).toBeLessThan(5000);
    expect(cluster.state.history.at(-1)?.primary).toBe('n2');
    cluster.healAndRecover();
  });

  it('20. any member finishes the election of a proposer that dies, using only the store', () => {
    const cluster = new ScriptedCluster({
      members: 5,
      durability: { mode: 'quorum', acks: 2, whenAlone: 'continue', acksFrom: 'any-zone', maxLossBytes: 0 },
    });
    cluster.inject('n1', 'crash-host');
    cluster.waitFor('the term is raised', () => (cluster.state.proposal?.term ?? 0) > 1, 5000);
    cluster.inject(cluster.state.proposal!.by, 'crash-host');
    cluster.waitForFailover();
    cluster.healAndRecover();
  });

  it('20b. a winner that dies before it is promoted is replaced', () => {
    const cluster = new ScriptedCluster({
      members: 5,
      durability: { mode: 'quorum', acks: 2, whenAlone: 'continue', acksFrom: 'any-zone', maxLossBytes: 0 },
    });
    cluster.inject('n1', 'crash-host');
    cluster.waitFor('a primary is elected', () => cluster.term === 2, 5000);
    cluster.inject(cluster.primary, 'crash-host');
    cluster.waitForFailover();
    cluster.healAndRecover();
  });

  it('20c. a winner whose agent dies before the promotion is replaced, even if replicas have connected to it', () => {
    const cluster = new ScriptedCluster({
      members: 5,
      durability: { mode: 'quorum', acks: 2, whenAlone: 'continue', acksFrom: 'any-zone', maxLossBytes: 0 },
    });
    cluster.inject('n1', 'crash-host');
    cluster.waitFor('the term is raised', () => (cluster.state.proposal?.term ?? 0) > 1, 5000);
    while (cluster.term === 1) cluster.advance(0.5);
    const winner = cluster.primary;
    cluster.inject(winner, 'crash-agent');
    cluster.waitFor('a connection to the winner', () => cluster.server(winner).connections.size > 0);
    expect(cluster.server(winner).isPrimary).toBe(false);
    cluster.waitForFailover();
    cluster.healAndRecover();
  });

  it('21. a primary that is partitioned from its only replica continues alone after the replica timeout', () => {
    const cluster = new ScriptedCluster({ members: 2 });
    cluster.inject('n1', 'cut-pair', 1e9, 'n2');
    cluster.waitFor('the cohort is empty', () => cluster.state.rule?.acks === 0, 6000);
    cluster.expectWriteAcknowledged();
    expect(cluster.term).toBe(1);
    cluster.healAndRecover();
    expect(cluster.state.rule?.cohort).toEqual(['n2']);
  });

  it('21b. with whenAlone: block it blocks writes instead, and raises an alarm', () => {
    const cluster = new ScriptedCluster({
      members: 2,
      durability: { mode: 'quorum', acks: 1, whenAlone: 'block', acksFrom: 'any-zone', maxLossBytes: 0 },
    });
    cluster.inject('n1', 'cut-pair', 1e9, 'n2');
    cluster.advance(200);
    cluster.expectNoAcknowledgement(10_000);
    expect(cluster.alarms).toContain('writes-blocked');
    cluster.healAndRecover();
  });

  it('22. an old primary that reboots never runs as a primary', () => {
    const cluster = new ScriptedCluster();
    cluster.inject('n1', 'crash-host', 6000);
    cluster.waitForFailover();
    const { primary } = cluster;
    for (let i = 0; i < 200; i++) {
      cluster.advance(50);
      expect(cluster.server('n1').isPrimary).toBe(false);
    }
    expect(cluster.primary).toBe(primary);
    cluster.healAndRecover();
  });

  it('23. a demoted primary withdraws its open term, so that routers leave it (the proxy closes the connections)', () => {
    const cluster = new ScriptedCluster();
    cluster.world.routersDrained = true;
    cluster.request('switchover', 'n3');
    expect(cluster.waitForFailover()).toBeLessThan(1500);
    cluster.waitUntilHealthy();
    expect(cluster.primary).toBe('n3');
    expect(cluster.world.store.reports.get('n1')?.report.openTerm).toBeNull();
    expect(cluster.world.store.reports.get('n3')?.report.openTerm).toBe(cluster.term);
  });

  it('24. during a 43-second partition one side continues, and the other rejoins automatically', () => {
    const cluster = new ScriptedCluster({
      members: 5,
      durability: { mode: 'quorum', acks: 2, whenAlone: 'continue', acksFrom: 'any-zone', maxLossBytes: 0 },
    });
    cluster.inject('n1', 'isolate', 43_000);
    expect(cluster.waitForFailover()).toBeLessThan(4000);
    for (let i = 0; i < 20; i++) {
      cluster.advance(2000);
      cluster.expectWriteAcknowledged();
    }
    cluster.waitUntilHealthy();
    expect(cluster.primary).not.toBe('n1');
  });

  it('25. the failover logic has no attack surface of its own: it opens no connection, reads no clock and uses no randomness', () => {
    const folder = new URL('../../src/failover/', import.meta.url);
    const names = readdirSync(folder, { recursive: true, encoding: 'utf8' }).filter(name => name.endsWith('.ts'));
    const sources = names.map(name => readFileSync(new URL(name, folder), 'utf8'));
    expect(sources.length).toBeGreaterThan(10);
    for (const source of sources)
      expect(source).not.toMatch(/from 'node:|\bDate\b|Math\.random|setTimeout|Promise<|process\.|fetch\(/);
  });

  it('a refused switchover affects no member', () => {
    const cluster = new ScriptedCluster();
    cluster.inject('n2', 'stop-agent', 10_000);
    cluster.advance(1500);
    cluster.request('switchover', 'n2');
    cluster.waitFor('it is refused', () => cluster.state.intent === null, 2000);
    expect([cluster.term, cluster.server('n1').isPrimary, cluster.server('n1').shuttingDown]).toEqual([1, true, false]);
  });

  it('a pause defers the failover until the cluster is resumed', () => {
    const cluster = new ScriptedCluster();
    cluster.inject('n1', 'pause', 10_000);
    cluster.advance(1000);
    cluster.inject('n1', 'crash-host', 20_000);
    cluster.advance(8000);
    expect(cluster.term).toBe(1);
    cluster.waitForFailover(15_000);
    cluster.healAndRecover();
  });
});
