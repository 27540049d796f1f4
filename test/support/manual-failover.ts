// Performs a failover by hand, without agents, for tests that set the router's topology themselves.

import { buildServerRoleQuery, type Topology } from '@understudy/core/routing';
import { advanceSequences } from '@understudy/postgres/instance';
import { sql, type TestMember } from './postgres-fixture.ts';
import { type ProxyFixture, topologyWithPrimary } from './proxy-fixture.ts';
import { until } from './wait.ts';

/**
 * Returns a WAL position that replicas can replay to. For an open transaction PostgreSQL writes only complete pages,
 * which may end in the middle of a record. Replicas cannot replay that far until the rest is written, so in that case
 * the query flushes the WAL.
 */
const WAL_END = `SELECT CASE WHEN (l - '0/0') % 8192 = 0 THEN pg_logical_emit_message(false, '', '', flush => true) ELSE l END AS l
  FROM pg_current_wal_lsn() l`;
export const HAS_REPLAYED_ALL =
  "SELECT FROM pg_stat_activity WHERE wait_event IN ('RecoveryWalStream', 'RecoveryRetrieveRetryInterval')";

/**
 * Returns an SQL call that blocks its statement on the given server (until the test kills that server), and returns
 * immediately on any other.
 */
export const sleepOnlyOn = ({ spec }: TestMember): string =>
  `pg_sleep(100 * (inet_server_port() = ${spec.settings.port})::int)`;

/** Waits until at least `count` statements are in pg_sleep on these servers. */
export async function waitForSleepingQueries(members: readonly TestMember[], count = 1): Promise<void> {
  const sleepers = (member: TestMember) => sql(member, "SELECT FROM pg_stat_activity WHERE wait_event = 'PgSleep'");
  await until('the statement runs', async () => (await Promise.all(members.map(sleepers))).flat().length >= count);
}

/**
 * Waits until the replicas have replayed all WAL of the primary. This stands in for the guarantee of synchronous
 * replication.
 */
export async function waitForReplicaCatchUp(fixture: Pick<ProxyFixture, 'primary' | 'replicas'>): Promise<void> {
  // Before PostgreSQL 17, only a commit flushes a message.
  const canFlush = fixture.primary.spec.provider.version.major >= 17;
  const text = canFlush ? WAL_END : "SELECT pg_logical_emit_message(true, 'test', '') AS l";
  const lsn = (await sql(fixture.primary, text))[0]?.['l'];
  for (const replica of fixture.replicas) {
    await until(
      'caught up',
      async () => (await sql(replica, `SELECT pg_last_wal_replay_lsn() >= '${String(lsn)}'::pg_lsn AS ok`))[0]?.['ok'],
    );
  }
}

/** Waits until a router has asked the replica for its replay position once more. */
export async function waitForPositionPoll(replica: TestMember): Promise<void> {
  const [now] = await sql(replica, 'SELECT clock_timestamp()::text AS at');
  const hasPolled = `SELECT FROM pg_stat_activity WHERE usename = 'understudy_router' AND state = 'idle'
    AND query LIKE '%pg_last_wal_replay_lsn(), pg_catalog.pg_is_in_recovery() AND%' AND query_start > '${String(now?.['at'])}'`;
  await until('the router has polled the position', async () => (await sql(replica, hasPolled)).length);
}

/**
 * Promotes a replica behind the back of a router that polls the servers for their roles. The promotion follows a poll
 * that has seen all of the replica's WAL, because only then can a transaction with row locks continue.
 */
export async function promoteExternally(replica: TestMember): Promise<void> {
  await replica.server.stopReceivingWal(5_000);
  await replica.server.setSynchronousNames({ kind: 'none' }, 60_000);
  const { at } = await until(
    'the end of replay',
    async () => (await sql(replica, `SELECT clock_timestamp()::text AS at WHERE EXISTS (${HAS_REPLAYED_ALL})`))[0],
  );
  // pg_stat_activity truncates long queries.
  const hasPolled = `SELECT FROM pg_stat_activity WHERE starts_with(query, $q$${buildServerRoleQuery([]).slice(0, 500)}$q$)
    HAVING bool_and(state = 'idle' AND query_start > '${String(at)}')`;
  await until('the router has polled the replica', async () => (await sql(replica, hasPolled)).length);
  await replica.server.promote(null, AbortSignal.timeout(60_000));
}

/**
 * Promotes `next` to primary of term 2 and makes `other` follow it. `beforeOpen` runs before any router may use the new
 * primary. `beforePublish` runs after that, but before the fixture's router gets the new topology.
 */
export async function failOverTo(
  fixture: ProxyFixture,
  next: TestMember,
  other: TestMember,
  beforeOpen: () => Promise<unknown> = () => Promise.resolve(),
  beforePublish: () => Promise<unknown> = () => Promise.resolve(),
): Promise<Topology> {
  await next.server.stopReceivingWal(5_000);
  await other.server.stopReceivingWal(5_000);
  await next.server.setSynchronousNames({ kind: 'none' }, 60_000);
  // A promotion waits only briefly for the end of replay. Without it there is no transaction ID boundary, and the
  // status of an in-doubt commit stays unknown.
  await until('the end of replay', async () => (await sql(next, HAS_REPLAYED_ALL)).length);
  const { timeline, switchLsn, xidBoundary } = await next.server.promote(null, AbortSignal.timeout(60_000));
  await advanceSequences(next.server.endpoint, {
    scope: 'all',
    timeoutMs: 60_000,
    signal: new AbortController().signal,
  });
  const slot = `slot_${other.id}`;
  await next.server.ensureSlot(slot, 60_000);
  await other.server.streamFrom(
    { host: '127.0.0.1', port: next.spec.settings.port, applicationName: `${other.id}_t2`, slotName: slot },
    60_000,
  );
  await beforeOpen();
  const [open] = await sql(next, 'SELECT pg_snapshot_xmax(pg_current_snapshot())::text AS xid');
  await beforePublish();
  const topology = {
    ...topologyWithPrimary(2, next, [other], timeline, [{ timeline: 1, endLsn: switchLsn }]),
    ...(xidBoundary === null ? {} : { xidBoundary }),
    firstOpenXid: String(open?.['xid']),
  };
  fixture.topology.set(topology);
  return topology;
}
