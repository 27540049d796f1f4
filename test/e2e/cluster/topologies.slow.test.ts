import { readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import pg from 'pg';
import { afterAll, beforeAll, describe, expect, it } from 'vitest';
import type { MemberStatus, StatusDocument } from '../../../packages/server/src/api/types.ts';
import { TestCluster } from '../../support/cluster.ts';
import { freeze } from '../../support/freeze.ts';
import { until } from '../../support/wait.ts';

const memberOf = (status: StatusDocument, id: string): MemberStatus => {
  const member = status.members.find(each => each.id === id);
  if (!member) throw new Error(`there is no ${id}`);
  return member;
};

describe('delayed, cascading and zoned replicas', () => {
  let cluster: TestCluster;

  beforeAll(async () => {
    cluster = await TestCluster.prepare();
    expect((await cluster.up('--replicas', '1')).code).toBe(0);
    await onRouter('create table t as select generate_series(1, 3) as i');
  });
  afterAll(() => cluster.destroy());

  async function onRouter(text: string): Promise<void> {
    const client = cluster.client();
    await client.connect();
    await client.query(text);
    await client.end();
  }

  /** Returns the row count of t, read directly from that member. */
  async function rowsOn(id: string): Promise<number> {
    const { host, port } = memberOf(await cluster.status(), id);
    const { username, password } = new URL(cluster.url);
    const client = new pg.Client({
      host,
      port,
      user: username,
      password: decodeURIComponent(password),
      database: 'postgres',
    });
    await client.connect();
    const { rows } = await client.query<{ n: number }>('select count(*)::int as n from t');
    await client.end();
    return rows[0]!.n;
  }

  it('a delayed replica serves old data and takes no part in a failover, and the cluster is healthy before and after', async () => {
    const bad = await cluster.command('replica', 'add', '--delay', 'tomorrow');
    expect([bad.code, bad.stderr]).toEqual([2, expect.stringContaining('--delay: must be a time such as 30min or 1h')]);
    expect((await cluster.command('replica', 'add', '--delay', '1h')).code).toBe(0);
    await onRouter('delete from t where i > 1');
    const before = await cluster.waitUntilHealthy();
    expect(memberOf(before, 'n3')).toMatchObject({ applyDelayMs: 3_600_000, inCohort: false });
    await until('the deletion on n2', async () => (await rowsOn('n2')) === 1);
    await cluster.waitForStatus('WAL that n3 has and does not apply', s => {
      const { receiveLsn } = memberOf(s, 'n1');
      const n3 = memberOf(s, 'n3');
      return n3.receiveLsn === receiveLsn && (n3.lagBytes ?? 0) > 0;
    });
    expect(await rowsOn('n3')).toBe(3);

    const refused = await cluster.command('switchover', '--to', 'n3');
    expect([refused.code, refused.stderr]).toEqual([6, expect.stringContaining('n3 is a delayed replica')]);
    await cluster.killPrimary();
    const after = await cluster.waitForStatus('another primary', s => s.primary === 'n2' && s.verdict === 'healthy');
    expect(after.term).toBe(before.term + 1);
    expect(await rowsOn('n3')).toBe(3);
    // The postmaster is the same: changing the upstream needed no restart.
    expect(memberOf(after, 'n3').postmasterPid).toBe(memberOf(before, 'n3').postmasterPid);
    expect((await cluster.command('status')).stdout).toContain('running, 1 h delayed');
    expect((await cluster.command('replica', 'remove', 'n3', '--yes')).code).toBe(0);
  });

  it('a cascading replica streams from its upstream across a failover, and from the primary while the upstream is down', async () => {
    const unknownUpstream = await cluster.command('replica', 'add', '--follows', 'n9');
    expect([unknownUpstream.code, unknownUpstream.stderr]).toEqual([
      2,
      expect.stringContaining('There is no member n9'),
    ]);
    await cluster.addReplica();
    const start = await cluster.waitUntilHealthy();
    const upstream = start.members.find(({ role }) => role === 'replica')!.id;
    const added = await cluster.command('replica', 'add', '--follows', upstream, '--json');
    const id = String(JSON.parse(added.stdout).member);
    const from = (upstreamId: string) => (s: StatusDocument) =>
      s.verdict === 'healthy' && memberOf(s, id).cascade?.from === upstreamId;
    const before = await cluster.waitForStatus('it streams from its upstream', from(upstream));
    expect(memberOf(before, id)).toMatchObject({ cascade: { upstream }, inCohort: false });
    // It was also cloned from its upstream.
    expect((await cluster.command('events')).stdout).toContain(`${id} has a complete base backup of ${upstream} `);
    expect(before.durability.cohort).not.toContain(id);
    expect((await cluster.command('status')).stdout).toMatch(new RegExp(`─ ${upstream} [^]*─ ${id} `));

    // Whichever member wins the election, the replica keeps streaming from its upstream, be that a replica or the new
    // primary.
    await cluster.killPrimary();
    await cluster.waitForStatus(
      'it streams from its upstream after a failover',
      s => s.term > before.term && from(upstream)(s),
    );
    await onRouter('insert into t values (7)');
    await until('the row', async () => (await rowsOn(id)) === 2);

    const now = await cluster.status();
    if (now.primary === upstream) await cluster.switchover();
    const away = await cluster.waitForStatus(
      'its upstream is a replica',
      s => s.primary !== upstream && from(upstream)(s),
    );
    const thaw = await freeze(cluster, memberOf(away, upstream));
    const fallback = await cluster
      .waitForStatus('it streams from the primary', s => memberOf(s, id).cascade?.from === s.primary)
      .finally(() => thaw());
    expect(fallback.term).toBe(away.term);
    await cluster.waitForStatus('it is back at its upstream', from(upstream));
  });

  it('with acksFrom other-zones, only replicas outside the zone of the current primary are synchronous', async () => {
    const before = await cluster.waitUntilHealthy();
    // A cascading replica is never a synchronous standby.
    const ids = before.members.filter(({ cascade }) => cascade === undefined).map(({ id }) => id);
    const west = before.durability.cohort[0]!;
    expect((await cluster.command('down')).code).toBe(0);
    // Zones cannot be configured on a single machine, so write them into the state, where a multi-machine cluster
    // stores them.
    const path = join(cluster.data, 'state.json');
    const document = JSON.parse(readFileSync(path, 'utf8')) as {
      state: { members: Record<string, { zone: string | null }> };
    };
    for (const [id, member] of Object.entries(document.state.members)) member.zone = id === west ? 'west' : 'east';
    writeFileSync(path, JSON.stringify(document));
    writeFileSync(join(cluster.parent, 'understudy.yaml'), 'acksFrom: other-zones\n');
    expect((await cluster.up()).code).toBe(0);
    // Do not assume which member is the primary after the start: on a slow machine the first server may have been
    // considered lost.
    const inOtherZone = (primary: string | null) => ids.filter(id => (id === west) !== (primary === west));
    const isCohortInOtherZone = (s: StatusDocument) =>
      s.verdict === 'healthy' && s.durability.cohort.join() === inOtherZone(s.primary).sort().join();
    const across = await cluster.waitForStatus('only the other zone counts', isCohortInOtherZone);
    await onRouter('insert into t values (8)');

    const target = inOtherZone(across.primary)[0]!;
    await cluster.switchover(target);
    const moved = await cluster.waitForStatus(
      'the zone left behind counts',
      s => s.term > across.term && isCohortInOtherZone(s),
    );
    expect(moved.durability.cohort).toContain(across.primary);
  });
});
