import { spawn } from 'node:child_process';
import { afterAll, beforeAll, describe, expect, it, onTestFinished } from 'vitest';
import { Cluster } from '../support/cluster.ts';
import { outcomeOf, run } from '../support/program.ts';
import { usePatientClusters } from '../support/patient.ts';
import { until } from '../support/wait.ts';
import { has } from '../support/requirements.ts';

usePatientClusters();

describe.runIf(has('pgbench'))('pgbench TPC-B with 16 clients', () => {
  let cluster: Cluster;

  beforeAll(async () => {
    cluster = await Cluster.start();
    const made = await run('pgbench', ['-i', '-s', '5', '-q', cluster.url], { limitMs: 200_000 });
    expect([made.code, made.stderr]).toEqual([0, expect.stringContaining('done in')]);
  });
  afterAll(() => cluster.destroy());

  async function ask(text: string): Promise<Record<string, string>> {
    const client = cluster.client();
    await client.connect();
    const { rows } = await client.query<Record<string, string>>(`/* understudy:primary */ ${text}`);
    await client.end();
    return rows[0]!;
  }

  /** Waits until `more` additional transactions have committed. */
  async function transactions(more: number): Promise<void> {
    const aim = Number((await ask('select count(*) as n from pgbench_history'))['n']) + more;
    await until('transactions', async () => (Number((await ask('select count(*) as n from pgbench_history'))['n']) >= aim ? true : null));
  }

  /** Checks the TPC-B invariant: every transaction adds the same amount to an account, a teller and a branch, and records it in the history. */
  async function expectBalanced(): Promise<void> {
    const sums = await ask(`select (select sum(abalance) from pgbench_accounts) as a, (select sum(tbalance) from pgbench_tellers) as t,
      (select sum(bbalance) from pgbench_branches) as b, (select sum(delta) from pgbench_history) as h`);
    expect(sums).toEqual({ a: sums['h'], t: sums['h'], b: sums['h'], h: sums['h'] });
  }

  it('sees no error during a switchover', async () => {
    const before = await cluster.whenHealthy();
    const bench = spawn('pgbench', ['-n', '-c', '16', '-j', '2', '-T', '200', cluster.url]);
    onTestFinished(() => void bench.kill());
    const load = outcomeOf(bench, '', 200_000);
    await transactions(100);
    const outcome = await cluster.command('switchover');
    expect([outcome.code, outcome.stderr]).toEqual([0, expect.anything()]);
    await transactions(100);
    // SIGALRM makes pgbench finish as if its duration had elapsed.
    bench.kill('SIGALRM');
    const done = await load;
    expect([done.code, done.stderr]).toEqual([0, expect.not.stringContaining('ERROR')]);
    expect(done.stdout).toContain('number of failed transactions: 0 ');
    const after = await cluster.whenHealthy();
    expect([after.term, after.primary === before.primary]).toEqual([before.term + 1, false]);
    await expectBalanced();
  });
});
