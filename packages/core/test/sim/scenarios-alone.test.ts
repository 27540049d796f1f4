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

  it('G2: the last standby acknowledges nothing after its promotion', () => {
    const cluster = new ScriptedCluster({ durability: AUTO });
    cluster.inject('n3', 'crash-both');
    cluster.waitFor('n3 is dropped', () => cluster.state.rule?.cohort.join() === 'n2', 15_000);
    cluster.inject('n1', 'crash-both');
    cluster.waitFor('n2 is elected', () => cluster.primary === 'n2');
    expectBlockedWrites(cluster);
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
