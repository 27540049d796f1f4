import { afterAll, beforeAll, describe, expect, it } from 'vitest';
import { primaryOf, TestCluster } from '../../support/cluster.ts';
import { freeze } from '../../support/freeze.ts';
import { auditLedger, LEDGER_TABLE, LedgerWriter } from '../../support/ledger.ts';
import { until } from '../../support/wait.ts';

describe('a second failure', () => {
  let cluster: TestCluster;

  beforeAll(async () => {
    cluster = await TestCluster.start();
    const client = cluster.client();
    await client.connect();
    await client.query(LEDGER_TABLE);
    await client.end();
  });
  afterAll(() => cluster.destroy());

  /**
   * Runs writers from before the fault until each has written again after it, and checks that no acknowledged row is
   * missing.
   */
  async function underWriters(id: number, fault: () => Promise<void>): Promise<void> {
    const writers = await Promise.all(
      [id, id + 1, id + 2].map(async number => {
        const client = cluster.client();
        await client.connect();
        const writer = new LedgerWriter(client, number);
        writer.start();
        return { id: number, writer, acknowledged: writer.acknowledged, client };
      }),
    );
    await until('acknowledged rows', () => writers.every(w => w.acknowledged.length > 20));
    await fault();
    const after = writers.map(w => w.acknowledged.length);
    await until('rows after the fault', () => writers.every((w, i) => w.acknowledged.length > after[i]! + 20));
    await Promise.all(writers.map(w => w.writer.stop()));
    const auditor = cluster.client();
    await auditor.connect();
    expect(await auditLedger(auditor, writers)).toEqual({ lost: [], doubled: [] });
    for (const { writer } of writers)
      expect(writer.errors.filter(e => !['08007', '40001'].includes(e.code))).toEqual([]);
    await Promise.all([auditor, ...writers.map(w => w.client)].map(client => client.end()));
  }

  it('G2: the new primary dies as soon as it accepts writes, before the old one is back', async () => {
    const before = await cluster.waitUntilHealthy();
    await underWriters(100, async () => {
      process.kill(primaryOf(before).postmasterPid!, 'SIGKILL');
      const second = await cluster.waitForStatus(
        'the second primary',
        s => s.term > before.term && s.verdict !== 'no-primary',
      );
      const killed = primaryOf(second).postmasterPid!;
      process.kill(killed, 'SIGKILL');
      // If too few members are left to elect another primary, the same member restarts it in the same term.
      await cluster.waitForStatus(
        'the third primary',
        s =>
          s.verdict !== 'no-primary' &&
          s.members.some(m => m.role === 'primary' && m.state === 'running' && m.postmasterPid !== killed),
      );
    });
    await cluster.waitUntilHealthy();
  });

  it('G2: both replicas die at once and come back; the primary and the term do not change', {
    tags: 'slow',
  }, async () => {
    const before = await cluster.waitUntilHealthy();
    const replicas = before.members.filter(m => m.role === 'replica');
    await underWriters(200, async () => {
      for (const { postmasterPid } of replicas) process.kill(postmasterPid!, 'SIGKILL');
      await cluster.waitForStatus(
        'both replicas back',
        s =>
          s.verdict === 'healthy' &&
          replicas.every(r => s.members.find(m => m.id === r.id)?.postmasterPid !== r.postmasterPid),
      );
    });
    const after = await cluster.waitUntilHealthy();
    expect([after.term, after.primary]).toEqual([before.term, before.primary]);
  });

  it("G2, G3, G5: the primary's agent and PostgreSQL freeze, and resume after a failover: nothing is lost, and the old primary becomes a replica", async () => {
    const before = await cluster.waitUntilHealthy();
    const old = primaryOf(before);
    await underWriters(300, async () => {
      const thaw = await freeze(cluster, old);
      await cluster.waitForStatus('another primary', s => s.term > before.term && s.verdict !== 'no-primary');
      thaw();
    });
    const after = await cluster.waitUntilHealthy();
    expect(after.members.find(m => m.id === old.id)).toMatchObject({
      role: 'replica',
      state: 'running',
      inCohort: true,
    });
  });
});
