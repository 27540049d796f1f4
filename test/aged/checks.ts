// Compares the cluster with the model. A check returns what differs, or null.

import { rmSync } from 'node:fs';
import { setTimeout as sleep } from 'node:timers/promises';
import type pg from 'pg';
import type { StatusDocument } from '../../packages/server/src/api/types.ts';
import { expectSuccess } from '../support/program.ts';
import { until } from '../support/wait.ts';
import { execute, openPool, selectColumn } from './sql.ts';
import { LOGICAL_SLOTS, type Snapshot, type World } from './world.ts';

export type Difference = string | null;

/** How long replication, feedback and slot synchronization may take. PostgreSQL's slot sync sleeps for up to 30 s. */
const TIMEOUT_MS = 60_000;
/** Some checks read whole tables. */
const PAUSE_MS = 200;
const MAX_SHOWN_IDS = 10;

/** Repeats a check until it finds no difference, and returns its last result after the timeout. Errors differ too. */
export async function findLastingDifference(check: () => Promise<Difference>): Promise<Difference> {
  let difference: Difference = null;
  const isEqual = async (): Promise<boolean> => {
    if (difference !== null) await sleep(PAUSE_MS);
    difference = await check().catch((error: Error) => error.message);
    return difference === null;
  };
  await until('agreement', isEqual, TIMEOUT_MS).catch(() => undefined);
  return difference;
}

/** Requires `actual` to have all of `expected`, and apart from those only rows of `optional`. */
export function compareRows(
  who: string,
  actual: Iterable<number>,
  expected: ReadonlySet<number>,
  optional: ReadonlySet<number> = new Set(),
): Difference {
  const found = new Set(actual);
  const describe = (what: string, ids: number[]): Difference =>
    ids.length === 0 ? null : `${who} ${what}: ${ids.slice(0, MAX_SHOWN_IDS).join(', ')} (${ids.length} in all)`;
  const missing = [...expected].filter(id => !found.has(id));
  const unexpected = [...found].filter(id => !expected.has(id) && !optional.has(id));
  return describe('lacks rows', missing) ?? describe('has rows that it must not have', unexpected);
}

function compareValues(what: string, actual: unknown, expected: unknown): Difference {
  const [a, b] = [JSON.stringify(actual), JSON.stringify(expected)];
  return a === b ? null : `${what}: ${a} instead of ${b}`;
}

async function firstDifference(checks: Promise<Difference>[]): Promise<Difference> {
  return (await Promise.all(checks)).find(difference => difference !== null) ?? null;
}

const selectLedger = (pool: pg.Pool, { lastLedgerId }: Snapshot): Promise<number[]> =>
  selectColumn(pool, 'select id from ledger where id <= $1', [lastLedgerId]);

/** Every member has the rows of the snapshot. */
export function checkReplicas(world: World, { members }: StatusDocument, snapshot: Snapshot): Promise<Difference> {
  return firstDifference(
    members.map(({ id, port }) =>
      findLastingDifference(async () =>
        compareRows(id, await selectLedger(world.pool(port), snapshot), snapshot.ledger),
      ),
    ),
  );
}

/** The consumer and the outside subscriber have every row of the snapshot, and no row that the cluster has lost. */
export function checkConsumers({ consumer, outside }: World, snapshot: Snapshot): Promise<Difference> {
  return firstDifference([
    findLastingDifference(async () => {
      const received = [...consumer.received].filter(id => id <= snapshot.lastLedgerId);
      const difference = compareRows('the consumer', received, snapshot.ledger);
      return difference && `${difference}. Its last error: ${consumer.lastError}`;
    }),
    findLastingDifference(async () =>
      compareRows('the subscriber', await selectLedger(outside.pool, snapshot), snapshot.ledger),
    ),
  ]);
}

/** VACUUM on the primary removes all rows that an update has just made dead. */
export async function checkVacuum(primary: pg.Pool): Promise<Difference> {
  await execute(primary, 'update churn set n = n + 1');
  return await findLastingDifference(async () => {
    const client = await primary.connect();
    let output = '';
    const collect = ({ message }: { message: string | undefined }): void => void (output += message);
    client.on('notice', collect);
    await client.query('vacuum (verbose, truncate off) churn').finally(() => {
      client.off('notice', collect);
      client.release();
    });
    const dead = /(\d+) are dead but not yet removable/.exec(output)?.[1];
    return dead === '0' ? null : `VACUUM leaves ${dead} dead rows`;
  });
}

/** A position in the history of the cluster and of the outside server, which every slot must pass in time. */
export interface SlotMark {
  readonly xid: string;
  readonly lsn: string;
  readonly outsideLsn: string;
}

export async function takeSlotMark({ outside }: World, primary: pg.Pool): Promise<SlotMark> {
  const { rows } = await primary.query('select pg_current_xact_id()::xid as xid, pg_current_wal_lsn() as lsn');
  return { ...rows[0], outsideLsn: (await selectColumn(outside.pool, 'select pg_current_wal_lsn()'))[0] };
}

/**
 * No member has more slots than it needs, and no slot anywhere retains WAL, rows or catalog rows from before `mark`.
 * Only slots can make WAL grow beyond its configured size.
 */
export function checkSlots(world: World, status: StatusDocument, mark: SlotMark): Promise<Difference> {
  const checkMember = async ({ id, port }: StatusDocument['members'][number]): Promise<Difference> => {
    const { rows } = await world.pool(port).query(
      `select slot_name, slot_type, active, restart_lsn, xmin, catalog_xmin,
         restart_lsn < $1 or greatest(age(xmin), age(catalog_xmin)) > age($2::xid) as behind
       from pg_replication_slots`,
      [mark.lsn, mark.xid],
    );
    const behind = rows.filter(slot => slot.behind);
    if (behind.length > 0) return `slots of ${id} stay before ${mark.lsn}, XID ${mark.xid}: ${JSON.stringify(behind)}`;
    // A member needs one physical slot for each other member, and one for the archive.
    const others = rows.map(slot => slot.slot_name).filter(name => !LOGICAL_SLOTS.includes(name));
    return others.length > status.members.length ? `${id} has too many slots: ${others.join(', ')}` : null;
  };
  const checkPublisher = async (): Promise<Difference> => {
    const sql = `select slot_name || ' ' || (confirmed_flush_lsn >= $1) from pg_replication_slots`;
    const slots = await selectColumn(world.outside.pool, sql, [mark.outsideLsn]);
    return compareValues(`the publisher's slots, and whether they advance`, slots, ['inbound true']);
  };
  return findLastingDifference(async () => {
    const difference = await firstDifference([...status.members.map(checkMember), checkPublisher()]);
    // A logical slot advances only at a record of running transactions. A checkpoint writes one without a wait of 15 s.
    if (difference !== null) await execute(world.primaryPool(status), 'checkpoint');
    return difference;
  });
}

/** `status` says healthy, and agrees with the model and with the servers. */
export function checkStatus(world: World): Promise<Difference> {
  const checkMember = async (member: StatusDocument['members'][number]): Promise<Difference> => {
    const { rows } = await world.pool(member.port).query(
      `select case when pg_is_in_recovery() then 'replica' else 'primary' end as role,
         split_part(pg_read_file('postmaster.pid'), E'\n', 1)::int as pid,
         case when pg_is_in_recovery() then (select received_tli from pg_stat_wal_receiver where status = 'streaming')
           else ('x' || left(pg_walfile_name(pg_current_wal_lsn()), 8))::bit(32)::int end as timeline`,
    );
    const { role, postmasterPid: pid, timeline } = member;
    return compareValues(`status of ${member.id}`, { role, pid, timeline }, rows[0]);
  };
  return findLastingDifference(async () => {
    const status = await world.cluster.status();
    const { verdict, alarms, members, durability, archive } = status;
    const replicas = members.flatMap(({ id, role }) => (role === 'replica' ? [id] : [])).sort();
    const sql = `select split_part(application_name, '_', 1) from pg_stat_replication where sync_state = 'quorum'`;
    const standbys = (await selectColumn<string>(world.primaryPool(status), sql)).sort();
    return (
      compareValues('alarms', alarms, []) ??
      compareValues('verdict and archive', [verdict, archive?.state], ['healthy', 'archiving']) ??
      compareValues('members', members.length, world.replicas + 1) ??
      compareValues('durability', [durability.protected, durability.cohort.toSorted()], [true, replicas]) ??
      compareValues('synchronous standbys', standbys, replicas) ??
      (await firstDifference(members.map(checkMember)))
    );
  });
}

/** `status` lists both logical slots. From PostgreSQL 17 on, it must come to promise that they survive. */
export function checkSlotPromises(world: World): Promise<Difference> {
  return findLastingDifference(async () => {
    const slots = (await world.cluster.status()).logicalSlots ?? [];
    const unsafe = slots.filter(slot => world.major >= 17 && !(slot.survivesSwitchover && slot.survivesFailover));
    return (
      compareValues('logical slots in status', slots.map(({ name }) => name).sort(), LOGICAL_SLOTS) ??
      compareValues('slots that would not survive', unsafe, [])
    );
  });
}

/** Restored data has the rows of the snapshot, no logical slot, and no subscription that runs or has a slot. */
export async function compareRestoredData(who: string, pool: pg.Pool, snapshot: Snapshot): Promise<Difference> {
  const select = <T>(sql: string): Promise<T[]> => selectColumn<T>(pool, sql);
  const slots = await select(`select slot_name from pg_replication_slots where slot_type = 'logical'`);
  return (
    compareRows(`ledger of ${who}`, await select('select id from ledger'), snapshot.ledger) ??
    compareRows(`inbound of ${who}`, await select('select id from inbound'), snapshot.inbound) ??
    compareValues(`logical slots of ${who}`, slots, []) ??
    compareValues(
      `subscriptions of ${who} are enabled or have a slot`,
      await select('select subenabled or subslotname is not null from pg_subscription'),
      [false],
    )
  );
}

/** Compares the running copy with the snapshot, writes a row to it that must appear nowhere else, and deletes it. */
export async function checkAndDeleteCopy({ copy }: World, port: number, snapshot: Snapshot): Promise<Difference> {
  const pool = openPool(port);
  try {
    const difference = await compareRestoredData('the copy', pool, snapshot);
    await execute(pool, `insert into ledger values (-1, '<row -1>')`);
    return difference;
  } finally {
    await pool.end();
    expectSuccess(await copy.command('down'));
    rmSync(copy.data, { recursive: true });
  }
}

/** According to `status`, the previous step can be restored. The present follows within seconds. */
export function checkArchiveAdvances({ cluster, snapshots }: World): Promise<Difference> {
  const time = snapshots.at(-2)?.time;
  return findLastingDifference(async () => {
    const newest = new Date((await cluster.status()).archive?.newestAtMs ?? 0).toISOString();
    return time === undefined || newest >= time ? null : `the archive ends at ${newest}, before ${time}`;
  });
}

/** A new cluster from the archive has exactly the rows of the snapshot. */
export async function checkTestRestore(world: World, snapshot: Snapshot): Promise<Difference> {
  const { copy, archive } = world;
  const ports = ['--port', String(copy.port), '--http-port', String(copy.httpPort)];
  const origin = ['--from', archive, '--at', snapshot.time];
  expectSuccess(await copy.command('up', '--detach', '--replicas', '1', ...ports, ...origin));
  return await checkAndDeleteCopy(world, copy.port, snapshot);
}
