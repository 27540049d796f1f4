import { execFileSync } from 'node:child_process';
import { renameSync, rmSync, statfsSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import type pg from 'pg';
import { afterAll, beforeAll, describe, expect, it, onTestFinished } from 'vitest';
import type { ClusterEvent } from '../../../packages/core/src/cluster/events.ts';
import { primaryOf, TestCluster } from '../../support/cluster.ts';
import { freeze } from '../../support/freeze.ts';
import { useRelaxedTimeouts } from '../../support/relaxed-timeouts.ts';
import { has } from '../../support/requirements.ts';
import { until } from '../../support/wait.ts';

// A disk must fail for this long, which the tests wait for. Both members must also notice within this time that their
// shared disk is full.
useRelaxedTimeouts({ hangTimeoutMs: 3000 });

/** Enough space for two members and additional copies. */
const DISK_MB = 600;
/** Leave PostgreSQL a little free space, because without any it may not even accept a reader. */
const FREE_MB = 4;

describe('durability of commits', () => {
  let cluster: TestCluster;
  let hasOwnDisk = false;

  beforeAll(async () => {
    cluster = await TestCluster.prepare();
    hasOwnDisk = has('root', 'mount', 'umount', 'fallocate') && cluster.mountDisk(DISK_MB);
    // `up` runs in this directory and finds the file there. `flapBlockMs` is short because these tests fail over
    // repeatedly.
    writeFileSync(join(cluster.parent, 'understudy.yaml'), 'failover:\n  flapBlockMs: 1\n');
    const outcome = await cluster.up('--replicas', '1');
    expect([outcome.code, outcome.stderr]).toEqual([0, expect.anything()]);
    await query('create table notes(n int)');
  });
  afterAll(() => cluster.destroy());

  async function query(text: string): Promise<void> {
    const client = cluster.client();
    await client.connect();
    await client.query(text).finally(() => client.end());
  }

  async function events(): Promise<ClusterEvent[]> {
    const response = await cluster.get('/events?limit=1000');
    return ((await response.json()) as { events: ClusterEvent[] }).events;
  }

  const replicaOf = (status: Awaited<ReturnType<TestCluster['status']>>) =>
    status.members.find(m => m.role === 'replica')!;

  it('whenAlone continue: commits continue after the last replica is lost, and are reported as unprotected', async () => {
    const before = await cluster.waitForStatus(
      'a protected cluster',
      s => s.verdict === 'healthy' && s.durability.protected,
    );
    const replica = replicaOf(before);
    const thaw = await freeze(cluster, replica);
    try {
      await query('insert into notes values (1)');
      await cluster.waitForStatus('no protection', s => !s.durability.protected && s.durability.acks === 0);
    } finally {
      thaw();
    }
    const after = await cluster.waitForStatus(
      'protection again',
      s => s.verdict === 'healthy' && s.durability.protected,
    );
    expect([after.term, after.primary]).toEqual([before.term, before.primary]);
  });

  it('when a disk shared by all members is full, writes fail with a clear error and reads continue; writes resume when there is space', async context => {
    if (!hasOwnDisk) return context.skip('nothing may be mounted here');
    const before = await cluster.waitForStatus(
      'a protected cluster',
      s => s.verdict === 'healthy' && s.durability.protected,
    );
    const filler = join(cluster.data, 'filler');
    const { bavail, bsize } = statfsSync(cluster.data);
    execFileSync('fallocate', ['-l', String(bavail * bsize - FREE_MB * 1024 ** 2), filler]);
    await cluster.waitForStatus('an alarm', ({ alarms }) => alarms.some(({ code }) => code === 'primary-disk-full'));
    await until('a write is acknowledged', () =>
      query('insert into notes values (7)').then(
        () => null,
        (error: pg.DatabaseError) => (
          expect(error).toMatchObject({ code: '53100', hint: expect.stringMatching(/Free some space/) }), true
        ),
      ),
    );
    // These statements need the primary but are still allowed: one locks rows, the other frees space.
    await query('select * from notes for share');
    await query('delete from notes where n = 7');
    expect(await cluster.status()).toMatchObject({ primary: before.primary, term: before.term });
    rmSync(filler);
    await cluster.waitForStatus(
      'a protected cluster',
      s => s.verdict === 'healthy' && s.durability.protected && s.alarms.length === 0,
    );
    // The router learns of the free space later than the status shows it.
    await until('a write is accepted', () =>
      query('insert into notes values (8)').then(
        () => true,
        (error: pg.DatabaseError) => (expect(error).toMatchObject({ code: '53100' }), null),
      ),
    );
    expect(await cluster.status()).toMatchObject({ primary: before.primary, term: before.term });
  });

  // Only root may create device files.
  it.runIf(has('root', 'mknod')).each([
    ['is full', 'as /dev/full', 7, 'disk-full'],
    ['fails fsync', 'as /dev/null', 3, 'fsync'],
  ])('a primary whose disk %s (%s) is replaced, and rejoins when the disk recovers', async (_, __, minor, fault) => {
    const before = await cluster.waitForStatus(
      'a protected cluster',
      s => s.verdict === 'healthy' && s.durability.protected,
    );
    const old = primaryOf(before);
    const lastId = (await events()).at(-1)!.id;
    // The agent's disk probe writes to this file.
    const probe = join(cluster.data, 'members', old.id, 'understudy.probe');
    onTestFinished(() => rmSync(probe, { force: true }));
    // Replace the file atomically, because the agent may recreate it at any time.
    execFileSync('mknod', ['-m', '666', `${probe}.new`, 'c', '1', String(minor)]);
    renameSync(`${probe}.new`, probe);
    const after = await cluster.waitForStatus(
      'another primary',
      s => s.term > before.term && s.primary !== old.id && s.verdict !== 'no-primary',
    );
    const waitForEvent = (kind: ClusterEvent['kind']): Promise<ClusterEvent> =>
      until(`the event ${kind}`, async () => (await events()).find(e => e.id > lastId && e.kind === kind) ?? null);
    const raised = await waitForEvent('term-raised');
    expect([raised.inputs['trigger'], after.primary]).toEqual(['primary-failing', replicaOf(before).id]);
    expect(await waitForEvent('server-failing')).toMatchObject({ member: old.id, inputs: { fault } });
    rmSync(probe);
    await cluster.waitForStatus(
      'the old primary in the cohort',
      s => s.verdict === 'healthy' && s.durability.cohort.includes(old.id),
    );
  });
});
