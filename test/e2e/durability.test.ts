import { execFileSync } from 'node:child_process';
import { renameSync, rmSync, statfsSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import type pg from 'pg';
import { afterAll, beforeAll, describe, expect, it, onTestFinished } from 'vitest';
import type { ClusterEvent } from '../../packages/core/src/cluster/events.ts';
import { Cluster, primaryOf } from '../support/cluster.ts';
import { freeze } from '../support/freeze.ts';
import { usePatientClusters } from '../support/patient.ts';
import { until } from '../support/wait.ts';
import { has } from '../support/requirements.ts';

// For so long a disk must fail, which is waited for here; and within it both members must have seen that the one they share is full.
usePatientClusters({ hangTimeoutMs: 3000 });

/** Room for two members, and for copies beside them. */
const DISK_MB = 600;
/** PostgreSQL itself has some room left: without any it may not even let a reader in. */
const LEFT_MB = 4;

describe('what a commit rests on', () => {
  let cluster: Cluster;
  let hasOwnDisk = false;

  beforeAll(async () => {
    cluster = await Cluster.prepare();
    hasOwnDisk = has('root', 'mount', 'umount', 'fallocate') && cluster.mountDisk(DISK_MB);
    // Found by `up`, which runs beside it. Failovers follow each other here.
    writeFileSync(join(cluster.parent, 'understudy.yaml'), 'failover:\n  replicaTimeoutMs: 2000\n  flapBlockMs: 1\n');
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
    const response = await fetch(`http://127.0.0.1:${cluster.httpPort}/events?limit=1000`);
    return ((await response.json()) as { events: ClusterEvent[] }).events;
  }

  const replicaOf = (status: Awaited<ReturnType<Cluster['status']>>) => status.members.find(m => m.role === 'replica')!;

  it('whenAlone continue: the last replica gone, commits go on, and it is said that they are not protected', async () => {
    const before = await cluster.whenStatus('a protected cluster', s => s.verdict === 'healthy' && s.durability.protected);
    const replica = replicaOf(before);
    const thaw = await freeze(cluster, replica);
    try {
      await query('insert into notes values (1)');
      await cluster.whenStatus('no protection', s => !s.durability.protected && s.durability.acks === 0);
    } finally {
      thaw();
    }
    const after = await cluster.whenStatus('protection again', s => s.verdict === 'healthy' && s.durability.protected);
    expect([after.term, after.primary]).toEqual([before.term, before.primary]);
  });

  it('a disk that all members share is full: writes are told so, reads go on, and so does all when there is room', async context => {
    if (!hasOwnDisk) return context.skip('nothing may be mounted here');
    const before = await cluster.whenStatus('a protected cluster', s => s.verdict === 'healthy' && s.durability.protected);
    const filler = join(cluster.data, 'filler');
    const { bavail, bsize } = statfsSync(cluster.data);
    execFileSync('fallocate', ['-l', String(bavail * bsize - LEFT_MB * 1024 ** 2), filler]);
    await cluster.whenStatus('an alarm', ({ alarms }) => alarms.some(({ code }) => code === 'primary-disk-full'));
    await until('a write is told', () =>
      query('insert into notes values (7)').then(
        () => null,
        (error: pg.DatabaseError) => (expect(error).toMatchObject({ code: '53100', hint: expect.stringMatching(/Free some space/) }), true),
      ),
    );
    // Only the primary answers these: it locks rows, and makes room.
    await query('select * from notes for share');
    await query('delete from notes where n = 7');
    expect(await cluster.status()).toMatchObject({ primary: before.primary, term: before.term });
    rmSync(filler);
    await cluster.whenStatus('a protected cluster', s => s.verdict === 'healthy' && s.durability.protected && s.alarms.length === 0);
    // The router hears of it after the status.
    await until('a write is taken', () =>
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
    ['takes no fsync', 'as /dev/null', 3, 'fsync'],
  ])('a primary whose disk %s (%s) is replaced, and comes back when it is well', async (_, __, minor, fault) => {
    const before = await cluster.whenStatus('a protected cluster', s => s.verdict === 'healthy' && s.durability.protected);
    const old = primaryOf(before);
    const lastId = (await events()).at(-1)!.id;
    // The agent's own probe of the disk writes here.
    const probe = join(cluster.data, 'members', old.id, 'understudy.probe');
    onTestFinished(() => rmSync(probe, { force: true }));
    // In one step: the agent makes the file anew at any moment.
    execFileSync('mknod', ['-m', '666', `${probe}.new`, 'c', '1', String(minor)]);
    renameSync(`${probe}.new`, probe);
    const after = await cluster.whenStatus(
      'another primary',
      s => s.term > before.term && s.primary !== old.id && s.verdict !== 'no-primary',
    );
    const told = (kind: ClusterEvent['kind']): Promise<ClusterEvent> =>
      until(`the event ${kind}`, async () => (await events()).find(e => e.id > lastId && e.kind === kind) ?? null);
    const raised = await told('term-raised');
    expect([raised.inputs['trigger'], after.primary]).toEqual(['primary-failing', replicaOf(before).id]);
    expect(await told('server-failing')).toMatchObject({ member: old.id, inputs: { fault } });
    rmSync(probe);
    await cluster.whenStatus('the old primary in the cohort', s => s.verdict === 'healthy' && s.durability.cohort.includes(old.id));
  });
});
