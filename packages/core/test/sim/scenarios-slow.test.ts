import { describe, expect, it } from 'vitest';
import { ScriptedCluster } from './scripted-cluster.ts';

/** Crashes the primary after calling `prepare` for each member, and returns the number of promotions that follow. */
function countPromotions(prepare: (cluster: ScriptedCluster, id: string) => void): number {
  const cluster = new ScriptedCluster();
  for (const id of ['n1', 'n2', 'n3']) prepare(cluster, id);
  cluster.inject('n1', 'crash-postgres');
  cluster.waitForFailover(600_000);
  cluster.waitUntilHealthy();
  cluster.expectWriteAcknowledged();
  return cluster.world.checks.failovers;
}

describe('a slow promotion', () => {
  it('finishes after minutes of replay', () => {
    expect(countPromotions((cluster, id) => cluster.server(id).recoverFor(180_000))).toBe(1);
  });

  it.each([
    [25_000, 1],
    [100_000, 3],
  ])('that shows no progress for %i ms on any member succeeds at attempt %i', (delayMs, attempts) => {
    expect(countPromotions((cluster, id) => (cluster.server(id).promotionDelayMs = delayMs))).toBe(attempts);
  });

  it('that never ends is left to another member', () => {
    expect(countPromotions(cluster => (cluster.server('n2').promotionDelayMs = 1e9))).toBe(2);
  });
});

describe('a replica that does not start', () => {
  it('keeps its data and raises an alarm if the cause is unknown', () => {
    const cluster = new ScriptedCluster();
    cluster.inject('n2', 'misconfigure');
    cluster.waitFor('the alarm', () => cluster.alarms.includes('repair-failed'), 60_000);
    cluster.healAndRecover();
  });

  it('is copied again if its data is at fault', () => {
    const cluster = new ScriptedCluster();
    cluster.inject('n2', 'damage');
    cluster.waitUntilHealthy();
    expect(cluster.server('n2').isDamaged).toBe(false);
  });
});
