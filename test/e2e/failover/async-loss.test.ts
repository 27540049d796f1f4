import { readdirSync, readFileSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import { afterAll, beforeAll, describe, expect, it } from 'vitest';
import type { ClusterEvent } from '../../../packages/core/src/cluster/events.ts';
import type { TermRecord } from '../../../packages/core/src/cluster/state.ts';
import { primaryOf, TestCluster } from '../../support/cluster.ts';
import { freeze, postgresPids, signalAll } from '../../support/freeze.ts';
import { until } from '../../support/wait.ts';

describe('durability async', () => {
  let cluster: TestCluster;

  beforeAll(async () => {
    cluster = await TestCluster.start({ durability: 'async', replicas: 1 });
  });
  afterAll(() => cluster.destroy());

  async function getJson<T>(path: string): Promise<T> {
    return (await (await fetch(`http://127.0.0.1:${cluster.httpPort}${path}`)).json()) as T;
  }

  async function walreceiverOf(id: string): Promise<number> {
    const found = (await postgresPids(cluster, id)).find(pid => processTitle(pid).includes('walreceiver'));
    if (found === undefined) throw new Error(`${id} has no walreceiver`);
    return found;
  }

  /**
   * Commits rows that only the primary has, then makes the replica take over. `beforeRejoin` gets the old primary's
   * directory before that member returns.
   */
  async function loseRows(table: string, beforeRejoin: (folder: string) => void) {
    const before = await cluster.waitUntilHealthy();
    expect(before.durability).toMatchObject({ mode: 'async', acks: 0 });
    const old = primaryOf(before);
    const replica = before.members.find(m => m.role === 'replica')!;
    const client = cluster.client();
    await client.connect();
    await client.query(`create table ${table}(n int)`);
    await cluster.waitForStatus('everything replayed', s => s.members.find(m => m.id === replica.id)?.lagBytes === 0);
    // From here on the replica receives nothing, but commits are still acknowledged. Its walreceiver must be killed
    // before it can be promoted.
    process.kill(await walreceiverOf(replica.id), 'SIGSTOP');
    await client.query(`insert into ${table} select generate_series(1, 100)`);
    // Freeze the primary's whole machine. A primary that merely crashed would be restarted and lose nothing.
    const thaw = await freeze(cluster, old);
    await cluster.waitForStatus(
      'the replica is the primary',
      s => s.primary === replica.id && s.verdict !== 'no-primary',
    );
    const folder = join(cluster.data, 'members', old.id);
    beforeRejoin(folder);
    thaw();
    const after = await cluster.waitForStatus(
      'the old primary follows',
      s => s.primary === replica.id && s.verdict === 'healthy',
    );

    const { events } = await getJson<{ events: ClusterEvent[] }>('/events?limit=1000');
    const archived = events.find(e => e.kind === 'wal-archived' && e.member === old.id);
    const { terms } = await getJson<{ terms: TermRecord[] }>('/history');
    const record = terms.find(t => t.term === after.term)!;
    await client.end().catch(() => undefined);
    return { record, archived, folder, timeline: old.timeline };
  }

  it('G7: a failover loses the WAL that the replica lacked; the loss is reported exactly and that WAL is saved', async () => {
    const { record, archived } = await loseRows('notes', () => undefined);
    expect(record.lostBytes).toBeGreaterThan(0);
    expect(record.lostBytes).toBe(archived?.inputs['bytes']);
  });

  it('G7: the WAL is also saved when the old primary cannot start and is cloned again', async () => {
    const { archived, folder, timeline } = await loseRows('memos', old =>
      rmSync(join(old, 'data', 'pg_notify'), { recursive: true }),
    );
    expect(archived?.inputs['bytes']).toBeGreaterThan(0);
    expect(readdirSync(join(folder, 'diverged'), { recursive: true }).join()).toMatch(
      new RegExp(`/0000000${timeline}[0-9A-F]{16}`),
    );
  });

  it('G7: a data directory without pg_control is left alone; one event gives the remedy, which brings the member back', async () => {
    const replica = (await cluster.waitUntilHealthy()).members.find(m => m.role === 'replica')!;
    const { id } = replica;
    const data = join(cluster.data, 'members', id, 'data');
    const matchingEvents = async (): Promise<ClusterEvent[]> =>
      (await getJson<{ events: ClusterEvent[] }>('/events?limit=1000')).events.filter(e =>
        e.message.includes('pg_control is missing'),
      );
    const thaw = await freeze(cluster, replica);
    signalAll(await postgresPids(cluster, id), 'SIGKILL');
    rmSync(join(data, 'global', 'pg_control'));
    thaw();
    await until('an event', async () => (await matchingEvents())[0] ?? null);
    await cluster.waitForStatus(
      'the missing member is detected',
      s => s.members.find(m => m.id === id)?.state === 'unreachable',
    );
    const checks = (await matchingEvents()).filter(e => e.kind === 'alarm');
    expect(checks.map(e => e.message)).toEqual([expect.stringContaining(`understudy replica rebuild ${id}`)]);
    expect(await cluster.command('replica', 'rebuild', id, '--yes')).toMatchObject({ code: 0 });
    await cluster.waitUntilHealthy();
  });
});

/** Returns the title of a process, or an empty string if it has exited. */
function processTitle(pid: number): string {
  try {
    return readFileSync(`/proc/${pid}/cmdline`, 'utf8');
  } catch {
    return '';
  }
}
