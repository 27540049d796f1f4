import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { afterAll, beforeAll, describe, expect, it } from 'vitest';
import { TestCluster } from '../../support/cluster.ts';
import { auditLedger, LEDGER_TABLE, LedgerWriter } from '../../support/ledger.ts';
import { until } from '../../support/wait.ts';

// Each test continues with the state that the previous test left.
describe('PostgreSQL settings and rolling restarts', () => {
  let cluster: TestCluster;

  const configure = (settings: Record<string, string | number>): void =>
    writeFileSync(join(cluster.parent, 'understudy.yaml'), `postgres: ${JSON.stringify(settings)}\n`);
  const currentSettings = async (): Promise<{ work_mem: string; max_connections: string }> => {
    const client = cluster.client();
    await client.connect();
    const { rows } = await client.query(
      'select current_setting($1) as work_mem, current_setting($2) as max_connections',
      ['work_mem', 'max_connections'],
    );
    await client.end();
    return rows[0];
  };
  const whenPending = () =>
    cluster.waitForStatus('pending settings on every member', ({ members }) =>
      members.every(m => m.pendingRestart?.join() === 'max_connections'),
    );

  beforeAll(async () => {
    cluster = await TestCluster.prepare();
    configure({ work_mem: '8MB', max_connections: 220 });
    expect((await cluster.up()).code).toBe(0);
  });
  afterAll(() => cluster.destroy());

  it('starts with the configured settings, and applies changes at runtime where PostgreSQL allows it', async () => {
    expect(await currentSettings()).toEqual({ work_mem: '8MB', max_connections: '220' });
    configure({ work_mem: '16MB', max_connections: 260 });
    await whenPending();
    expect(await currentSettings()).toEqual({ work_mem: '16MB', max_connections: '220' });
    expect((await cluster.command('status')).stdout).toMatch(
      /Some settings need `understudy cluster restart --data \S+`/,
    );
  });

  it('restarts every server to apply the remaining settings, under writes and without a client error', async () => {
    const client = cluster.client();
    await client.connect();
    await client.query(LEDGER_TABLE);
    const writer = new LedgerWriter(client, 1);
    writer.start();
    const before = await cluster.status();
    const plan = await cluster.command('cluster', 'restart', '--dry-run');
    expect(plan.stdout.split('\n').length).toBe(5);
    expect(await cluster.command('cluster', 'restart')).toMatchObject({
      code: 0,
      stdout: expect.stringMatching(/^Restarted: n2, n3, n1\./),
    });
    const after = await cluster.waitUntilHealthy();
    await writer.stop();
    expect(writer.errors).toEqual([]);
    expect(after.term).toBe(before.term + 1);
    expect(after.members.map(m => m.postmasterPid)).not.toEqual(
      expect.arrayContaining([before.members[0]!.postmasterPid]),
    );
    expect(await currentSettings()).toEqual({ work_mem: '16MB', max_connections: '260' });
    expect(await auditLedger(client, [{ id: 1, acknowledged: writer.acknowledged }])).toEqual({
      lost: [],
      doubled: [],
    });
    await client.end();
  });

  it('lowers a limit on the primary first, without a new term', async () => {
    const before = await cluster.status();
    configure({ work_mem: '16MB', max_connections: 240 });
    await whenPending();
    expect((await cluster.command('cluster', 'restart')).stdout).toContain(`Restarted: ${before.primary}, `);
    expect((await cluster.waitUntilHealthy()).term).toBe(before.term);
    expect(await currentSettings()).toEqual({ work_mem: '16MB', max_connections: '240' });
  });

  it('reports that no restart is needed when nothing is pending, also after a configuration reload', async () => {
    // A switchover makes every server reload its configuration.
    await cluster.switchover();
    expect((await cluster.waitUntilHealthy()).members.filter(m => m.pendingRestart !== undefined)).toEqual([]);
    for (const command of ['restart', 'upgrade'])
      expect(await cluster.command('cluster', command)).toMatchObject({
        code: 0,
        stdout: 'No server needs a restart.\n',
      });
  });

  it('keeps the current settings when PostgreSQL rejects a value', async () => {
    configure({ work_mem: '16 bananas' });
    const refusal = /invalid value for parameter \\?"work_mem\\?"/;
    const events = async (): Promise<string> => (await cluster.get('/events?limit=1000')).text();
    await until('the refusal', async () => refusal.test(await events()));
    expect(await currentSettings()).toEqual({ work_mem: '16MB', max_connections: '240' });
  });

  it('G2: refuses to restart the only replica, with exit code 6', async () => {
    configure({ work_mem: '16MB', max_connections: 240 });
    const { primary, members } = await cluster.waitUntilHealthy();
    const [removed, remaining] = members.filter(({ id }) => id !== primary).map(({ id }) => id);
    expect((await cluster.command('replica', 'remove', removed!)).code).toBe(0);
    expect(await cluster.command('cluster', 'restart', remaining!)).toMatchObject({
      code: 6,
      stderr: expect.stringMatching(/fewer replicas would be left/),
    });
    expect((await cluster.command('cluster', 'restart', remaining!, '--dry-run')).code).toBe(6);
  });
});
