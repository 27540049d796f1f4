import { describe, expect, it } from 'vitest';
import { ScriptedCluster } from './scripted-cluster.ts';

/** The limit allows for a large write among the lost ones. */
const ASYNC = {
  mode: 'async',
  acks: 1,
  whenAlone: 'continue',
  acksFrom: 'any-zone',
  maxLossBytes: 10_000_000,
} as const;

describe('known causes of data loss in failover systems', () => {
  it('1. an asynchronous failover loses at most maxLossBytes, and records the exact loss', () => {
    const cluster = new ScriptedCluster({ durability: ASYNC });
    cluster.inject('n1', 'cut-pair', 1e9, 'n2');
    cluster.inject('n1', 'cut-pair', 1e9, 'n3');
    cluster.advance(1000);
    cluster.inject('n1', 'crash-both');
    cluster.waitForFailover();
    const forkLsn = cluster.world.activePrimary!.history.at(-1)!.endLsn;
    const lost = Number(cluster.server('n1').lsnAt(cluster.server('n1').flushed) - forkLsn);
    expect(lost).toBeGreaterThan(0);
    cluster.healAndRecover();
    expect(cluster.state.history.find(record => record.term === 2)?.lostBytes).toBe(lost);
  });

  it('1a. a primary that was isolated during a pause is not replaced automatically, because it may still accept writes', () => {
    const cluster = new ScriptedCluster({ durability: ASYNC });
    cluster.inject('n1', 'pause', 3000);
    cluster.advance(1000);
    cluster.inject('n1', 'isolate');
    cluster.advance(10_000);
    expect([cluster.state.paused, cluster.term]).toEqual([null, 1]);
    expect(cluster.alarms).toContain('needs-accept-data-loss');
    cluster.healAndRecover();
  });

  it('1b. beyond maxLossBytes no member is elected, and an alarm asks the operator to decide', () => {
    const cluster = new ScriptedCluster({ durability: { ...ASYNC, maxLossBytes: 500 } });
    cluster.inject('n1', 'cut-pair', 1e9, 'n2');
    cluster.inject('n1', 'cut-pair', 1e9, 'n3');
    cluster.advance(2000);
    cluster.inject('n1', 'crash-host');
    cluster.advance(8000);
    expect(cluster.term).toBe(1);
    expect(cluster.alarms).toContain('needs-accept-data-loss');
    cluster.request('failover', null, true);
    cluster.waitForFailover();
    cluster.healAndRecover();
  });

  it('2. a commit whose wait for replicas was cancelled is not acknowledged, and may be lost', () => {
    const cluster = new ScriptedCluster();
    cluster.inject('n1', 'cut-pair', 1e9, 'n2');
    cluster.inject('n1', 'cut-pair', 1e9, 'n3');
    const write = cluster.write('n1');
    cluster.advance(500);
    cluster.server('n1').waiting = [];
    cluster.inject('n1', 'crash-host');
    cluster.waitForFailover();
    expect(write.acknowledged).toBe(false);
    cluster.healAndRecover();
  });

  it('3. a primary that restarts while commits wait is not confirmed until its replicas have them', () => {
    const cluster = new ScriptedCluster({ members: 2 });
    cluster.inject('n2', 'stop-both');
    cluster.advance(1200);
    const write = cluster.write('n1');
    cluster.inject('n1', 'crash-postgres');
    cluster.waitFor('n1 runs again', () => cluster.server('n1').isPrimary, 5000);
    expect([cluster.term, cluster.state.rule?.acks]).toEqual([1, 1]);
    expect(cluster.agent('n1').open?.confirmed ?? false).toBe(false);
    expect(write.acknowledged).toBe(false);
    cluster.healAndRecover();
  });

  it('4. an isolated primary acknowledges nothing, without relying on a clock', () => {
    const cluster = new ScriptedCluster();
    cluster.inject('n1', 'isolate');
    expect(cluster.waitForFailover()).toBeLessThan(4000);
    const write = cluster.write('n1');
    cluster.advance(5000);
    expect(write.acknowledged).toBe(false);
    expect(cluster.server('n1').isPrimary).toBe(true);
    cluster.healAndRecover();
    expect(cluster.server('n1').isPrimary).toBe(false);
  });

  it('5. a returning old primary is fenced first, and never reported as writable', () => {
    const cluster = new ScriptedCluster();
    cluster.inject('n1', 'isolate');
    cluster.waitForFailover();
    cluster.world.network.healAll();
    cluster.waitFor('n1 is fenced', () => !cluster.server('n1').isPrimary, 2000);
    expect(cluster.world.store.reports.get('n1')?.report.openTerm ?? 1).toBeLessThan(cluster.term);
    cluster.healAndRecover();
  });

  it('6. after staggered restarts the stale replica is not promoted', () => {
    const cluster = new ScriptedCluster({
      durability: { mode: 'quorum', acks: 1, whenAlone: 'block', acksFrom: 'any-zone', maxLossBytes: 0 },
    });
    cluster.inject('n3', 'crash-both');
    cluster.waitFor(
      'the cohort is n2 alone',
      () => cluster.state.rule?.cohort.join() === 'n2' && cluster.world.activePrimary!.namesInForce(),
      10_000,
    );
    cluster.expectWriteAcknowledged();
    cluster.inject('n1', 'crash-both');
    cluster.inject('n2', 'crash-both');
    cluster.agent('n3').start();
    cluster.advance(10_000);
    expect([cluster.term, cluster.server('n3').isPrimary]).toEqual([1, false]);
    cluster.agent('n2').start();
    cluster.waitForFailover();
    expect(cluster.primary).toBe('n2');
    cluster.healAndRecover();
  });

  it('7. a half-cloned member is never elected', () => {
    const cluster = new ScriptedCluster({ members: 2, fromScratch: true });
    cluster.waitFor('n2 clones', () => cluster.server('n2').data === 'partial');
    cluster.inject('n1', 'crash-host');
    cluster.advance(10_000);
    expect([cluster.primary, cluster.server('n2').isPrimary]).toEqual(['n1', false]);
    expect(cluster.alarms).toContain('needs-accept-data-loss');
    cluster.healAndRecover();
  });

  it('after a restore, the members without data wait for the one that has it', () => {
    const cluster = new ScriptedCluster({ fromScratch: true, restoredOn: { member: 'n3', lateMs: 30_000 } });
    cluster.advance(20_000);
    expect([cluster.state.rule, cluster.alarms]).toEqual([null, ['initial-data-missing', 'initial-data-missing']]);
    cluster.waitUntilHealthy();
    expect(cluster.primary).toBe('n3');
  });

  it('8. a restarted replica that is still replaying does not understate its end of WAL', () => {
    for (let seed = 0; seed < 30; seed++) {
      const cluster = new ScriptedCluster({ seed });
      cluster.inject('n2', 'cut-pair', 1e9, 'n1');
      cluster.advance(500);
      cluster.inject('n3', 'crash-postgres');
      cluster.inject('n1', 'crash-host', 3000);
      cluster.waitForFailover(20_000);
      cluster.healAndRecover();
    }
  });

  it('9. the WAL switch of a clean shutdown does not prevent a failover', () => {
    const cluster = new ScriptedCluster();
    cluster.inject('n1', 'crash-agent');
    cluster.server('n1').shutdown(3000);
    cluster.waitFor('n1 is down', () => cluster.server('n1').process === 'down', 4000);
    cluster.waitForFailover();
    cluster.healAndRecover();
  });

  it('9b. the failover also succeeds when no replica received that WAL switch', () => {
    const cluster = new ScriptedCluster();
    cluster.inject('n1', 'isolate');
    cluster.server('n1').shutdown(500);
    cluster.waitForFailover();
    cluster.healAndRecover();
    expect(cluster.primary).not.toBe('n1');
  });

  it('10. a rewind that lacks WAL falls back to a clone', () => {
    const cluster = new ScriptedCluster();
    cluster.world.rewindFailureRate = 1;
    cluster.inject('n1', 'isolate');
    cluster.waitForFailover();
    cluster.healAndRecover();
    expect(cluster.server('n1').wal.length).toBeGreaterThan(0);
  });

  it('11. no timeline is allocated twice, even to winners that never communicated', () => {
    const cluster = new ScriptedCluster({
      members: 5,
      durability: { mode: 'quorum', acks: 2, whenAlone: 'continue', acksFrom: 'any-zone', maxLossBytes: 0 },
    });
    for (let i = 0; i < 4; i++) {
      cluster.inject(cluster.primary, 'crash-host', 2500);
      cluster.waitForFailover(20_000);
    }
    const timelines = cluster.state.history.map(record => record.timeline);
    expect(timelines).toEqual([...new Set(timelines)].sort((a, b) => a - b));
    cluster.healAndRecover();
  });

  it('12. every member keeps a slot for every other, before and after a failover (PostgreSQL itself copies logical slots)', () => {
    const cluster = new ScriptedCluster();
    const slots = (): readonly string[] => [...cluster.world.agents.values()].map(agent => agent.slots.join());
    const all = ['understudy_n2,understudy_n3', 'understudy_n1,understudy_n3', 'understudy_n1,understudy_n2'];
    expect(slots()).toEqual(all);
    cluster.inject('n1', 'crash-host', 2000);
    cluster.waitForFailover();
    cluster.healAndRecover();
    cluster.advance(300);
    expect(slots()).toEqual(all);
  });

  it('13. a store outage does not demote the primary', () => {
    const cluster = new ScriptedCluster();
    cluster.inject('n1', 'store-down', 30_000);
    for (let i = 0; i < 10; i++) {
      cluster.advance(2500);
      cluster.expectWriteAcknowledged();
    }
    cluster.advance(10_000);
    expect([cluster.term, cluster.primary]).toEqual([1, 'n1']);
  });
});

it.each([{ data: 'none' }, { isMisconfigured: true }] as const)(
  'a forced failover replaces a lone primary whose agent runs, but whose server cannot (%o)',
  fault => {
    const cluster = new ScriptedCluster({ members: 2 });
    cluster.inject('n2', 'crash-host');
    cluster.waitFor('no synchronous standby', () => cluster.state.rule!.acks === 0);
    Object.assign(cluster.server('n1'), fault);
    cluster.server('n1').kill(true);
    cluster.agent('n2').start();
    cluster.advance(5000);
    cluster.request('failover', null, true);
    cluster.waitForFailover(30_000);
    expect(cluster.primary).toBe('n2');
  },
);

describe('a primary whose synchronous_commit is overridden', () => {
  /** Returns a cluster whose primary has acknowledged commits that no replica receives for `forMs`. */
  function commitAlone(forMs: number): ScriptedCluster {
    const cluster = new ScriptedCluster();
    cluster.server('n1').commitsLocally = true;
    for (const id of ['n2', 'n3']) cluster.inject('n1', 'cut-pair', forMs, id);
    cluster.advance(300);
    cluster.expectWriteAcknowledged();
    return cluster;
  }

  it.each([
    ['during the override', true, 1e9, 0, false],
    ['after the repair, before a replica has caught up', false, 1e9, 500, false],
    ['after a replica has caught up', false, 500, 10_000, true],
  ])('is replaced if it is lost %s', (_, staysOverridden, cutMs, waitMs, isLossless) => {
    const cluster = commitAlone(cutMs);
    cluster.server('n1').commitsLocally = staysOverridden;
    cluster.inject('n1', 'crash-agent', 50);
    cluster.advance(waitMs);
    cluster.inject('n1', 'crash-host');
    cluster.waitForFailover();
    expect(cluster.state.history.at(-1)!.isLossless).toBe(isLossless);
    expect(cluster.state.rule!.protectionGap).toBeUndefined();
  });

  it('refuses an unforced failover, and loses nothing in a switchover', () => {
    const cluster = commitAlone(500);
    cluster.request('failover', null, false);
    cluster.advance(10_000);
    expect([cluster.primary, cluster.state.intent]).toEqual(['n1', null]);
    cluster.request('switchover', 'n2');
    cluster.waitForFailover();
    expect(cluster.state.history.at(-1)!.isLossless).toBe(true);
  });
});

it.each([
  [0, true],
  [20_000, false],
])('the failover of a primary that ran for %d ms without its agent is called lossless: %s', (forMs, isLossless) => {
  const cluster = new ScriptedCluster();
  cluster.inject('n1', 'stop-agent');
  cluster.advance(forMs);
  cluster.inject('n1', 'crash-host');
  cluster.waitForFailover();
  expect(cluster.state.history.at(-1)!.isLossless).toBe(isLossless);
});
