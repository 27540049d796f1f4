// Scenarios in which a primary may be left without standbys: `whenAlone: auto`, and members whose service stops.

import { describe, expect, it } from 'vitest';
import type { DurabilitySettings, MemberId, MemberSpec } from '../../src/cluster/index.ts';
import { QUORUM, ScriptedCluster } from './scripted-cluster.ts';

const AUTO: DurabilitySettings = { ...QUORUM, whenAlone: 'block', isWhenAloneAuto: true };

function changeMember({ world }: ScriptedCluster, id: MemberId, change: Partial<MemberSpec>): void {
  world.store.change(state => ({
    ...state,
    members: { ...state.members, [id]: { ...state.members[id]!, ...change } },
  }));
}

function expectBlockedWrites(cluster: ScriptedCluster): void {
  cluster.advance(200);
  cluster.expectNoAcknowledgement(15_000);
  expect(cluster.alarms).toContain('writes-blocked');
}

describe('with whenAlone: auto', () => {
  it('G2: a primary that has lost both standbys acknowledges nothing until one is back', () => {
    const cluster = new ScriptedCluster({ durability: AUTO });
    cluster.inject('n2', 'crash-both');
    cluster.inject('n3', 'crash-both');
    expectBlockedWrites(cluster);
    cluster.agent('n3').start();
    cluster.expectWriteAcknowledged();
  });

  it('G2: the last standby acknowledges nothing, and stays a replica for the reads until another member is back', () => {
    const cluster = new ScriptedCluster({ durability: AUTO });
    cluster.inject('n3', 'crash-both');
    cluster.waitFor('n3 is dropped', () => cluster.state.rule?.cohort.join() === 'n2', 15_000);
    cluster.inject('n1', 'crash-both');
    expectBlockedWrites(cluster);
    expect(cluster.state.rule).toMatchObject({ primary: 'n1', cohort: ['n2'], established: true });
    cluster.agent('n3').start();
    cluster.waitFor('n2 is elected', () => cluster.primary === 'n2');
    cluster.expectWriteAcknowledged();
    cluster.healAndRecover();
  });

  it('G2: the removal of the last working standby releases no write', () => {
    const cluster = new ScriptedCluster({ members: 4, durability: AUTO });
    cluster.inject('n3', 'crash-both');
    cluster.inject('n4', 'crash-both');
    cluster.waitFor('n3 and n4 are dropped', () => cluster.state.rule?.cohort.join() === 'n2', 15_000);
    changeMember(cluster, 'n2', { lifecycle: 'leaving' });
    cluster.advance(1000);
    cluster.expectNoAcknowledgement(15_000);
    cluster.agent('n3').start();
    cluster.waitFor('n2 has left', () => !('n2' in cluster.state.members), 30_000);
    cluster.expectWriteAcknowledged();
  });

  it.each<[string, Partial<MemberSpec>]>([
    ['is never a synchronous standby', { nosync: true }],
    ['was scaled away', { isScaledAway: true }],
  ])('writes continue if one of two lost replicas %s', (_, n3) => {
    const cluster = new ScriptedCluster({ durability: AUTO, specs: { n3 } });
    cluster.inject('n2', 'crash-both');
    cluster.inject('n3', 'crash-both');
    cluster.advance(200);
    cluster.expectWriteAcknowledged(15_000);
  });

  it("a standby in the primary's zone stands in for that of another zone", () => {
    const specs = { n1: { zone: 'a' }, n2: { zone: 'a' }, n3: { zone: 'b' } };
    const cluster = new ScriptedCluster({ durability: { ...AUTO, acksFrom: 'other-zones' }, specs });
    cluster.inject('n3', 'crash-both');
    cluster.advance(200);
    cluster.expectWriteAcknowledged(15_000);
    cluster.waitFor('n2 is the standby', () => cluster.state.rule?.cohort.join() === 'n2');
  });

  it('a new cluster takes writes before its first replica has caught up', () => {
    const cluster = new ScriptedCluster({ durability: AUTO, fromScratch: true });
    cluster.waitFor('there is a primary', () => cluster.state.rule !== null);
    cluster.inject('n2', 'crash-both');
    cluster.inject('n3', 'crash-both');
    cluster.expectWriteAcknowledged();
  });

  it('writes continue after an accepted loss', () => {
    const cluster = new ScriptedCluster({ durability: AUTO });
    cluster.inject('n1', 'crash-both');
    cluster.inject('n3', 'crash-both');
    cluster.advance(5000);
    cluster.request('failover', 'n2', true);
    cluster.waitForFailover();
    cluster.expectWriteAcknowledged();
  });
});

describe('a member whose service is stopping', () => {
  const markStopping = (cluster: ScriptedCluster, id: MemberId): void =>
    changeMember(cluster, id, { withoutReads: 'stopping' });

  it.each([QUORUM, AUTO, { ...QUORUM, mode: 'async' } as const])(
    'G18: is not elected again while the replicas lack the store (%j)',
    durability => {
      const cluster = new ScriptedCluster({ durability });
      markStopping(cluster, 'n1');
      cluster.request('switchover', 'n2');
      cluster.waitFor('n1 shuts down', () => !cluster.server('n1').isPrimary);
      for (const id of ['n2', 'n3']) cluster.inject(id, 'cut-store', 12_000);
      cluster.advance(10_000);
      expect([cluster.term, cluster.state.proposal?.term]).toEqual([1, 2]);
      cluster.inject('n1', 'crash-both');
      cluster.waitForFailover();
    },
  );

  it('is no target of a switchover', () => {
    const cluster = new ScriptedCluster({ durability: { ...QUORUM, acks: 2 } });
    markStopping(cluster, 'n2');
    cluster.request('switchover', 'n2');
    cluster.waitFor('the refusal', () => cluster.state.intent === null);
    expect(cluster.term).toBe(1);
  });

  it('loses an election to a member with the same WAL', () => {
    const cluster = new ScriptedCluster({ specs: { n2: { priority: 200 } } });
    cluster.inject('n1', 'stop-postgres');
    cluster.advance(300);
    markStopping(cluster, 'n2');
    cluster.inject('n1', 'crash-both');
    cluster.waitForFailover();
    expect(cluster.primary).toBe('n3');
  });

  it('G2: is elected if it alone has the last commits, so that it can pass them on', () => {
    const cluster = new ScriptedCluster();
    cluster.inject('n1', 'cut-pair', 1e9, 'n3');
    cluster.advance(100);
    cluster.expectWriteAcknowledged();
    markStopping(cluster, 'n2');
    cluster.inject('n1', 'crash-both');
    cluster.waitForFailover();
    expect(cluster.state.rule).toMatchObject({ primary: 'n2', cohort: ['n3'] });
  });

  it('G18: leaves the cohort at once, so that the next failover does not need its vote', () => {
    const cluster = new ScriptedCluster();
    markStopping(cluster, 'n3');
    cluster.waitFor('n3 is dropped', () => cluster.state.rule?.cohort.join() === 'n2', 2000);
    cluster.inject('n3', 'crash-both');
    cluster.inject('n1', 'crash-both');
    cluster.waitForFailover();
  });

  it('G2: stays in the cohort if commits need it', () => {
    const cluster = new ScriptedCluster({ members: 2 });
    markStopping(cluster, 'n2');
    cluster.advance(15_000);
    expect(cluster.state.rule?.cohort).toEqual(['n2']);
  });
});
