import { describe, expect, it } from 'vitest';
import { generateFaults, healAllFaults, scheduleFaults } from './faults.ts';
import { type Mutation, PromotesAnyStandbyMember } from './mutations.ts';
import { SeededRandom } from './random.ts';
import { ScriptedCluster } from './scripted-cluster.ts';

const SEEDS = 300;
const FAULTS_MS = 5000;

/**
 * Returns a standby cluster of three in which only the leader has the newest WAL, because the others are partitioned
 * from it.
 */
function standbyWithLeaderAhead(mutation?: Mutation): ScriptedCluster {
  const cluster = new ScriptedCluster({ standby: true, ...(mutation ? { mutation } : {}) });
  for (const other of ['n2', 'n3']) cluster.inject('n1', 'cut-pair', 1e9, other);
  cluster.waitFor('three replicas', () => ['n1', 'n2', 'n3'].every(id => cluster.server(id).process === 'up'), 5000);
  return cluster;
}

describe('a standby cluster', () => {
  it('promotes no server and acknowledges nothing, while its members follow the leader', () => {
    const cluster = new ScriptedCluster({ standby: true });
    cluster.advance(5000);
    expect([cluster.term, cluster.primary]).toEqual([1, 'n1']);
    expect(['n1', 'n2', 'n3'].map(id => cluster.server(id).role)).toEqual(['replica', 'replica', 'replica']);
    expect(['n2', 'n3'].map(id => cluster.server(id).wal.length)).toEqual([8, 8]);
    expect(cluster.world.checks.acknowledgements).toBe(0);
  });

  it("is promoted to a cluster with synchronous replication and all of its leader's WAL", () => {
    const cluster = standbyWithLeaderAhead();
    cluster.world.promote();
    cluster.advance(500);
    cluster.healAndRecover();
    expect(cluster.isOpen).toBe(true);
    expect(cluster.primary).toBe('n1');
    expect(cluster.state.rule!.timeline).toBeGreaterThan(10);
    cluster.expectWriteAcknowledged();
  });

  it('does not replace a leader that dies during the promotion, and continues when it returns', () => {
    const cluster = standbyWithLeaderAhead();
    cluster.world.promote();
    cluster.inject('n1', 'crash-host');
    cluster.advance(8000);
    expect(cluster.world.activePrimary).toBeNull();
    expect(cluster.alarms).toContain('needs-accept-data-loss');
    cluster.healAndRecover();
    cluster.expectWriteAcknowledged();
  });

  it("would lose the leader's newest WAL if any member could be elected", () => {
    const cluster = standbyWithLeaderAhead(new PromotesAnyStandbyMember());
    cluster.world.promote();
    cluster.inject('n1', 'crash-host');
    expect(() => cluster.advance(8000)).toThrow('S4');
  });

  it(`is promoted under ${SEEDS} random fault schedules without violating an invariant`, () => {
    for (let seed = 1; seed <= SEEDS; seed++) {
      const random = new SeededRandom(seed, 0);
      const members = random.pick([2, 3, 3, 5]);
      const cluster = new ScriptedCluster({ seed, members, standby: true });
      cluster.waitFor(
        'replicas',
        () => [...cluster.world.servers.values()].every(server => server.process === 'up'),
        5000,
      );
      cluster.advance(random.between(0, 300));
      scheduleFaults(cluster.world, generateFaults(random, members, FAULTS_MS), cluster.world.now);
      cluster.world.promote();
      cluster.advance(FAULTS_MS + 3000);
      healAllFaults(cluster.world);
      expect(
        cluster.world.runUntil(() => cluster.world.findHealthProblem() === null, 60_000),
        `seed ${seed}: ${cluster.world.findHealthProblem()}`,
      ).toBe(true);
      cluster.expectWriteAcknowledged();
      cluster.world.checks.atEnd();
    }
  });
});
