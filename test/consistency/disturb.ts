// Injects replication delays, recovery conflicts and failovers into a cluster while the consistency test runs.

import pg from 'pg';
import type { MemberStatus, StatusDocument } from '../../packages/server/src/api/types.ts';
import { type TestCluster } from '../support/cluster.ts';
import { signalAll } from '../support/freeze.ts';
import { until, untilStatus } from '../support/wait.ts';

export const DISTURBANCES = ['pause-replay', 'stop-replica', 'conflict', 'kill-primary', 'switchover'] as const;
export type Disturbance = (typeof DISTURBANCES)[number];

/** The apply delay of the delayed replica. */
export const DELAY_MS = 2000;
const PAUSED_MS = 4000;
/** The replica's agent may or may not restart it within this time. */
const STOPPED_MS = 800;

export interface ConsistencyCluster extends Pick<TestCluster, 'url' | 'httpPort' | 'status' | 'waitUntilHealthy'> {
  client(): pg.Client;
  setLag(delayMs: number, member: string): Promise<unknown>;
  killPrimary(): Promise<unknown>;
  switchover(): Promise<unknown>;
  destroy(): Promise<unknown>;
}

/** Applies disturbances to a cluster, one at a time, while clients read and write. */
export class Disturber {
  readonly #cluster: ConsistencyCluster;
  #conflicts = 0;

  constructor(cluster: ConsistencyCluster) {
    this.#cluster = cluster;
  }

  /** Waits for a healthy cluster. A replica that has been late for long raises an alarm, so its delay is ended then. */
  async waitUntilHealthy(): Promise<StatusDocument> {
    const getStatus = async (): Promise<StatusDocument> => {
      const status = await this.#cluster.status();
      if (status.alarms.some(({ code }) => code === 'replica-unused'))
        for (const { id } of replicasOf(status)) await this.#cluster.setLag(0, id);
      return status;
    };
    await untilStatus('a healthy status', ({ verdict }) => verdict === 'healthy', [getStatus], 120_000);
    return await this.#cluster.waitUntilHealthy();
  }

  /**
   * Sets an apply delay on one of the current replicas and clears it on all other members. Resolves with that replica's
   * name.
   */
  async delayOneReplica(status: StatusDocument): Promise<string> {
    const delayed = replicasOf(status).at(-1)!;
    // A replica that was stopped may be restarting, which the status shows only a moment later.
    for (const { id } of replicasOf(status))
      await until(`the delay of ${id}`, () =>
        this.#cluster.setLag(id === delayed.id ? DELAY_MS : 0, id).then(
          () => true,
          () => null,
        ),
      );
    return delayed.id;
  }

  async inject(disturbance: Disturbance, status: StatusDocument): Promise<void> {
    const replica = replicasOf(status)[0]!;
    switch (disturbance) {
      case 'pause-replay':
        await this.#queryMember(replica, 'select pg_wal_replay_pause()');
        await pause(PAUSED_MS);
        await this.#queryMember(replica, 'select pg_wal_replay_resume()');
        return;
      case 'stop-replica':
        signalAll([replica.postmasterPid!], 'SIGSTOP');
        await pause(STOPPED_MS);
        signalAll([replica.postmasterPid!], 'SIGCONT');
        return;
      case 'conflict':
        return this.#causeRecoveryConflict();
      case 'kill-primary':
        await this.#cluster.killPrimary();
        return;
      case 'switchover':
        await this.#cluster.switchover();
        return;
      default:
        disturbance satisfies never;
    }
  }

  /**
   * Resolves when the table exists on every replica. Reads at weak levels may use any replica, including the delayed
   * one.
   */
  async waitForTableOnReplicas(table: string): Promise<void> {
    const { members } = await this.#cluster.status();
    for (const replica of members.filter(({ role }) => role === 'replica')) {
      await until(
        `${table} on ${replica.id}`,
        async () => (await this.#queryMember(replica, `select to_regclass('${table}') is not null`)) === 'true',
      );
    }
  }

  /**
   * Runs long reads on the replicas while a conflicting lock is replayed. The replicas cancel the reads, but the
   * clients must still get results.
   */
  async #causeRecoveryConflict(): Promise<void> {
    // Use a new name, because the delayed replica may still have the previous table and be about to drop it.
    const table = `churn_${this.#conflicts++}`;
    const [writer, ...readers] = Array.from({ length: 4 }, () => this.#cluster.client());
    for (const client of [writer!, ...readers]) await client.connect();
    try {
      await writer!.query(`create table ${table} as select generate_series(1, 10) as i`);
      for (const reader of readers) await reader.query("set understudy.consistency = 'eventual'");
      await this.waitForTableOnReplicas(table);
      const results = Promise.all(
        readers.map(reader => reader.query(`select count(*)::int as n from ${table} where pg_sleep(0.2) is not null`)),
      );
      const [counted] = await Promise.all([
        results,
        writer!.query(`alter table ${table} add column if not exists extra int`),
      ]);
      if (counted.some(({ rows }) => rows[0].n !== 10)) throw new Error('a long read was answered wrongly');
      await writer!.query(`drop table ${table}`);
    } finally {
      await Promise.all([writer!, ...readers].map(client => client.end()));
    }
  }

  /** Queries one value directly from a member, bypassing the router. Waits if the member is starting. */
  async #queryMember(member: MemberStatus, sql: string): Promise<string> {
    const ask = () => this.#queryMemberOnce(member, sql).then(value => ({ value }), ignoreIfUnavailable);
    return (await until(`a response from ${member.id}`, ask, 60_000)).value;
  }

  async #queryMemberOnce(member: MemberStatus, sql: string): Promise<string> {
    const url = new URL(this.#cluster.url);
    const client = new pg.Client({
      host: member.host,
      port: member.port,
      user: url.username,
      password: decodeURIComponent(url.password),
      database: 'postgres',
    });
    client.on('error', () => undefined);
    try {
      await client.connect();
      const { rows } = await client.query<Record<string, unknown>>(sql);
      return String(Object.values(rows[0] ?? {})[0] ?? '');
    } finally {
      await client.end().catch(() => undefined);
    }
  }
}

/** Returns null if the error means that the server is temporarily unavailable, and rethrows it otherwise. */
function ignoreIfUnavailable(error: Error & { code?: string }): null {
  if (
    error.code?.startsWith('57P') ||
    error.code?.startsWith('ECONN') ||
    error.message.startsWith('Connection terminated')
  )
    return null;
  throw error;
}

/**
 * Yields the disturbances for a seed. The primary is killed at one third and two thirds of the duration, and a
 * switchover happens halfway. In between, replicas are paused, stopped and given recovery conflicts in turn. The caller
 * passes in the elapsed time after each one.
 */
export function* scheduleDisturbances(seed: number, durationMs: number): Generator<Disturbance, void, number> {
  const small: readonly Disturbance[] = ['pause-replay', 'stop-replica', 'conflict'];
  const large: { readonly at: number; readonly what: Disturbance }[] = [
    { at: 1 / 3, what: 'kill-primary' },
    { at: 1 / 2, what: 'switchover' },
    { at: 2 / 3, what: 'kill-primary' },
  ];
  for (let n = seed, nowMs = 0; ;) {
    const due = large[0];
    if (due !== undefined && nowMs >= due.at * durationMs) {
      large.shift();
      nowMs = yield due.what;
    } else if (nowMs >= durationMs) {
      return;
    } else {
      nowMs = yield small[n % small.length]!;
      n += 1;
    }
  }
}

function replicasOf(status: StatusDocument): readonly MemberStatus[] {
  return status.members.filter(member => member.role === 'replica' && member.state === 'running');
}

function pause(ms: number): Promise<void> {
  return new Promise(resolve => setTimeout(resolve, ms));
}
