import { spawn } from 'node:child_process';
import { afterAll, beforeAll, describe, expect, it, onTestFinished } from 'vitest';
import { TestCluster } from '../../support/cluster.ts';
import { run, waitForExit } from '../../support/program.ts';
import { useRelaxedTimeouts } from '../../support/relaxed-timeouts.ts';
import { has } from '../../support/requirements.ts';
import { until } from '../../support/wait.ts';

// A transaction that outlasts the drain is replayed, and may get 40001.
useRelaxedTimeouts({ drainTimeoutMs: 60_000 });

describe.runIf(has('pgbench'))('pgbench TPC-B with 16 clients', () => {
  let cluster: TestCluster;

  beforeAll(async () => {
    cluster = await TestCluster.start();
    const initialized = await run('pgbench', ['-i', '-s', '5', '-q', cluster.url], { timeoutMs: 200_000 });
    expect([initialized.code, initialized.stderr]).toEqual([0, expect.stringContaining('done in')]);
  });
  afterAll(() => cluster.destroy());

  async function queryPrimary(text: string): Promise<Record<string, string>> {
    const client = cluster.client();
    await client.connect();
    const { rows } = await client.query<Record<string, string>>(`/* understudy:primary */ ${text}`);
    await client.end();
    return rows[0]!;
  }

  /** Waits until `more` additional transactions have committed. */
  async function waitForTransactions(more: number): Promise<void> {
    const target = Number((await queryPrimary('select count(*) as n from pgbench_history'))['n']) + more;
    await until(
      'transactions',
      async () => Number((await queryPrimary('select count(*) as n from pgbench_history'))['n']) >= target,
    );
  }

  /**
   * Checks the TPC-B invariant: every transaction adds the same amount to an account, a teller and a branch, and
   * records it in the history.
   */
  async function expectBalanced(): Promise<void> {
    const sums =
      await queryPrimary(`select (select sum(abalance) from pgbench_accounts) as a, (select sum(tbalance) from pgbench_tellers) as t,
      (select sum(bbalance) from pgbench_branches) as b, (select sum(delta) from pgbench_history) as h`);
    expect(sums).toEqual({ a: sums['h'], t: sums['h'], b: sums['h'], h: sums['h'] });
  }

  it('sees no error during a switchover', async () => {
    const before = await cluster.waitUntilHealthy();
    const bench = spawn('pgbench', ['-n', '-c', '16', '-j', '2', '-T', '200', cluster.url]);
    onTestFinished(() => void bench.kill());
    const load = waitForExit(bench, '', 200_000);
    await waitForTransactions(100);
    await cluster.switchover();
    await waitForTransactions(100);
    // SIGALRM makes pgbench finish as if its duration had elapsed.
    bench.kill('SIGALRM');
    const done = await load;
    expect([done.code, done.stderr]).toEqual([0, expect.not.stringContaining('ERROR')]);
    expect(done.stdout).toContain('number of failed transactions: 0 ');
    const after = await cluster.waitUntilHealthy();
    expect([after.term, after.primary === before.primary]).toEqual([before.term + 1, false]);
    await expectBalanced();
  });
});
