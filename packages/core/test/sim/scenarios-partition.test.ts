import { describe, expect, it } from 'vitest';
import { ScriptedCluster } from './scripted-cluster.ts';

const TWO_ACKS = { mode: 'quorum', acks: 2, whenAlone: 'continue', acksFrom: 'any-zone', maxLossBytes: 0 } as const;

describe('a primary that is partitioned from its replicas while all reach the store', () => {
  it('is replaced by a reachable member, and follows it when the partition ends', () => {
    const cluster = new ScriptedCluster();
    cluster.inject('n1', 'cut-members');
    expect(cluster.waitForFailover()).toBeLessThan(3000);
    expect(cluster.state.history.at(-1)?.trigger).toBe('primary-unheard');
    expect(cluster.server('n1').isPrimary).toBe(false);
    cluster.expectWriteAcknowledged();
    cluster.advance(5000);
    expect(cluster.term).toBe(2);
    cluster.healAndRecover();
  });

  it('is replaced in a one-way partition, in either direction', () => {
    // The parity of the duration selects the direction that is cut.
    for (const forMs of [1e6, 1e6 + 1]) {
      const cluster = new ScriptedCluster({ config: { replicaTimeoutMs: 5000 } });
      cluster.inject('n1', 'cut-pair-one-way', forMs, 'n2');
      cluster.inject('n1', 'cut-pair-one-way', forMs, 'n3');
      expect(cluster.waitForFailover()).toBeLessThan(5000);
      cluster.expectWriteAcknowledged();
      cluster.healAndRecover();
    }
  });

  it('stays while enough replicas acknowledge', () => {
    const cluster = new ScriptedCluster();
    cluster.inject('n1', 'cut-pair', 1e9, 'n2');
    cluster.advance(10_000);
    expect([cluster.term, cluster.state.rule?.cohort]).toEqual([1, ['n3']]);
    cluster.expectWriteAcknowledged();
    cluster.healAndRecover();
  });

  it('is replaced when fewer than acks replicas reach it and another member is reached by enough', () => {
    const cluster = new ScriptedCluster({ members: 4, durability: TWO_ACKS });
    cluster.inject('n1', 'cut-pair', 1e9, 'n2');
    cluster.inject('n1', 'cut-pair', 1e9, 'n3');
    expect(cluster.waitForFailover()).toBeLessThan(3000);
    cluster.expectWriteAcknowledged();
    cluster.healAndRecover();
  });

  it('stays when no other member would be reached by enough replicas', () => {
    const cluster = new ScriptedCluster({ durability: TWO_ACKS });
    cluster.inject('n1', 'cut-pair', 1e9, 'n2');
    cluster.advance(10_000);
    expect([cluster.term, cluster.state.rule?.cohort, cluster.state.rule?.acks]).toEqual([1, ['n3'], 1]);
    cluster.healAndRecover();
  });

  it('is replaced while another machine is down, once that member has left the cohort', () => {
    const cluster = new ScriptedCluster({ members: 4 });
    cluster.inject('n4', 'crash-host');
    cluster.waitFor(
      'n4 has left',
      () => cluster.state.rule?.cohort.join() === 'n2,n3' && cluster.world.activePrimary!.namesInForce(),
    );
    cluster.inject('n1', 'cut-members');
    expect(cluster.waitForFailover()).toBeLessThan(4000);
    cluster.expectWriteAcknowledged();
    cluster.healAndRecover();
  });

  it('continues alone when the replicas cannot reach each other either', () => {
    const cluster = new ScriptedCluster();
    cluster.inject('n1', 'cut-all');
    cluster.waitFor('the cohort is empty', () => cluster.state.rule?.acks === 0, 6000);
    cluster.expectWriteAcknowledged();
    cluster.advance(10_000);
    expect(cluster.term).toBe(1);
    cluster.healAndRecover();
  });

  it('stays while its replicas are only frozen or starting', () => {
    for (const kind of ['disk-frozen', 'crash-both', 'stop-postgres'] as const) {
      const cluster = new ScriptedCluster();
      cluster.inject('n2', kind, 6000);
      cluster.inject('n3', kind, 6000);
      cluster.advance(12_000);
      expect([kind, cluster.term, cluster.primary]).toEqual([kind, 1, 'n1']);
      cluster.healAndRecover();
    }
  });

  it('is not replaced a second time on a flapping network', () => {
    const cluster = new ScriptedCluster();
    cluster.inject('n1', 'cut-members', 4000);
    cluster.waitForFailover();
    cluster.advance(3000);
    cluster.waitUntilHealthy();
    const { primary, term } = cluster;
    cluster.inject(primary, 'cut-members');
    cluster.waitFor('the cohort is empty', () => cluster.state.rule?.acks === 0, 6000);
    cluster.expectWriteAcknowledged();
    cluster.advance(10_000);
    expect(cluster.term).toBe(term);
    cluster.healAndRecover();
  });

  it('is replaced by the only electable member', () => {
    const cluster = new ScriptedCluster({ specs: { n3: { nofailover: true } } });
    cluster.inject('n1', 'cut-members');
    expect(cluster.waitForFailover()).toBeLessThan(3000);
    expect(cluster.primary).toBe('n2');
    cluster.healAndRecover();
  });
});
