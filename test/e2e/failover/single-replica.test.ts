import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import pg from 'pg';
import { afterAll, beforeAll, describe, expect, it } from 'vitest';
import { TestCluster } from '../../support/cluster.ts';
import { freeze } from '../../support/freeze.ts';
import { useRelaxedTimeouts } from '../../support/relaxed-timeouts.ts';
import { isSettled } from '../../support/settled.ts';
import { until } from '../../support/wait.ts';
import { beginReport, waitForBlockedReplica } from './blocked-replay.ts';

// Use a shorter lease, because the test waits two leases for a replica to be considered lost.
useRelaxedTimeouts({ leaseMs: 2500 });

const SLOT = 'feed';

describe('a cluster that blocks commits when it has no replica', () => {
  let cluster: TestCluster;
  let client: pg.Client;

  beforeAll(async () => {
    cluster = await TestCluster.prepare();
    // `up` runs in this directory and finds the file there.
    writeFileSync(join(cluster.parent, 'understudy.yaml'), 'whenAlone: block\nfailover:\n  flapBlockMs: 1\n');
    const outcome = await cluster.up('--replicas', '1');
    expect([outcome.code, outcome.stderr]).toEqual([0, expect.anything()]);
    client = cluster.client();
    await client.connect();
    await client.query('create table notes(n int)');
  });
  afterAll(async () => {
    await client.end();
    await cluster.destroy();
  });

  it('whenAlone block: a commit waits while the last replica is down, and is acknowledged when it returns', async () => {
    const before = await cluster.waitUntilHealthy();
    const replica = before.members.find(m => m.role === 'replica')!;
    const thaw = await freeze(cluster, replica);
    let acknowledged = false;
    const insert = client.query('insert into notes values (0)').then(() => {
      acknowledged = true;
    });
    // The replica is considered lost but stays a synchronous standby, so commits keep waiting for it.
    const alone = await cluster.waitForStatus('the replica given up', s =>
      s.members.some(m => m.id === replica.id && m.state !== 'running'),
    );
    await cluster.waitForStatus('a verdict that reports the problem', s => s.verdict !== 'healthy');
    expect([acknowledged, alone.durability.acks, alone.durability.cohort]).toEqual([false, 1, [replica.id]]);
    thaw();
    await insert;
    const after = await cluster.waitUntilHealthy();
    expect([after.term, after.primary]).toEqual([before.term, before.primary]);
  });

  it('a logical failover slot continues on the new primary without a gap', async () => {
    await client.query(`select pg_create_logical_replication_slot('${SLOT}', 'test_decoding', false, false, true)`);
    const seen = new Set<number>();
    const replicaUrl = (await cluster.command('url', '--role', 'replica')).stdout.trim();
    const { id } = (await cluster.status()).members.find(({ role }) => role === 'replica')!;
    expect((await cluster.command('url', '--member', id)).stdout.trim()).toBe(replicaUrl);
    expect((await cluster.command('psql', '--member', id, '--', '-Atc', 'select pg_is_in_recovery()')).stdout).toBe(
      't\n',
    );
    expect((await cluster.command('url', '--member', 'n9')).stderr).toContain('There is no member n9');
    // The synchronized copy becomes persistent only when the slot has advanced to a point where the replica can start
    // (slotsync.c), so keep consuming from it.
    await until(
      'a copy of the slot on the replica',
      async () => {
        await client.query('insert into notes values (0)');
        await client.query('select pg_log_standby_snapshot()');
        await consume(seen);
        return (await isCopied(replicaUrl)) ? true : null;
      },
      60_000,
    );
    await client.query('insert into notes select generate_series(1, 50)');
    await consume(seen);
    await client.query('insert into notes select generate_series(51, 100)');
    const before = await cluster.waitForStatus('a settled cluster', isSettled);
    expect(await cluster.killPrimary()).not.toBe(before.primary);
    await client.query('insert into notes select generate_series(101, 150)');
    await consume(seen);
    expect([...seen].filter(n => n > 0).sort((a, b) => a - b)).toEqual(Array.from({ length: 150 }, (_, i) => i + 1));
  });

  it('status names a reader that holds replay back, and a failover cancels it without disconnecting it', async () => {
    await cluster.waitForStatus('a settled cluster', isSettled);
    const reader = await beginReport(cluster, 'notes');
    await client.query('alter table notes add m int');
    const { id, replayBlocker } = await waitForBlockedReplica(cluster);
    const { code, stdout } = await cluster.command('status');
    expect([code, stdout]).toEqual([
      0,
      expect.stringContaining(`${id}: Replay waits for process ${replayBlocker!.pid}`),
    ]);
    expect(stdout).toMatch(/from\s+notes/);
    expect(stdout).not.toContain('secret');
    const withoutToken = await fetch(`${(await cluster.status()).endpoints.http}/status`);
    expect(await withoutToken.text()).not.toContain('notes');
    expect(await cluster.killPrimary()).toBe(id);
    await reader.query('rollback');
    await reader.query('select m from notes');
  });

  async function isCopied(url: string): Promise<boolean> {
    const replica = new pg.Client({ connectionString: url });
    await replica.connect();
    try {
      const { rows } = await replica.query(
        'select synced and not temporary as ready from pg_replication_slots where slot_name = $1',
        [SLOT],
      );
      return rows[0]?.ready === true;
    } finally {
      await replica.end();
    }
  }

  /** Consumes the slot's changes and adds the inserted numbers to `seen`. */
  async function consume(seen: Set<number>): Promise<void> {
    const { rows } = await client.query<{ data: string }>(
      `select data from pg_logical_slot_get_changes('${SLOT}', null, null)`,
    );
    for (const { data } of rows) {
      const n = /INSERT: n\[integer\]:(\d+)/.exec(data)?.[1];
      if (n !== undefined) seen.add(Number(n));
    }
  }
});
