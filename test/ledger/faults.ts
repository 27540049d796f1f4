// The faults of the ledger test. All writers wait at the same point of a write, so that one fault serves them all.

import { findProcess } from '@understudy/os';
import pg from 'pg';
import { primaryOf } from '../support/cluster.ts';
import { spawnExternalProxy } from '../support/external-proxy.ts';
import { until } from '../support/wait.ts';
import type { Relay } from './relay.ts';
import { ROUTES, type Route, type Servers } from './servers.ts';

/** One write of each writer, and the fault that interrupts them. */
export interface Round {
  readonly servers: Servers;
  readonly writers: readonly { readonly role: string; readonly database: string; readonly relay: Relay }[];
  /** Gives each writer new connections, to the present address. */
  reconnect(): Promise<void>;
  /** Begins the writes. */
  begin(): void;
  /** Begins the writes, and holds the round's request of each. Returns null if none has so many requests. */
  hold(): Promise<{ release(): void; readonly outcomes: Promise<unknown> } | null>;
}

export interface Fault {
  readonly name: string;
  readonly routes: readonly Route[];
  /** With `request`, there is a round for each request of a write. Otherwise there is one round. */
  readonly point: 'request' | 'first request' | 'lock' | 'commit';
  readonly holdTimeoutMs?: number;
  play(round: Round): Promise<void>;
}

const SHORT_HOLD_TIMEOUT_MS = 500;

const kill: Fault = {
  name: 'kill',
  routes: ROUTES,
  point: 'request',
  async play({ servers, hold }) {
    const held = await hold();
    if (held === null) return;
    await servers.cluster.killPrimary();
    held.release();
  },
};

/** The held transactions outlast the drain. Direct clients meet the old primary's fast shutdown. */
const switchover: Fault = {
  name: 'switchover',
  routes: ROUTES,
  point: 'request',
  async play({ servers, hold }) {
    const held = await hold();
    if (held === null) return;
    await servers.cluster.switchover();
    held.release();
  },
};

/** There is no primary until each application has given up. */
const outage: Fault = {
  name: 'outage',
  routes: ['replay', 'direct'],
  point: 'request',
  holdTimeoutMs: SHORT_HOLD_TIMEOUT_MS,
  async play({ servers, hold }) {
    const held = await hold();
    if (held === null) return;
    await withoutPrimary(servers, () => {
      held.release();
      return held.outcomes;
    });
  },
};

/** The outage ends after each application's first error, so what a careless one sends next finds a healthy cluster. */
const shortOutage: Fault = {
  name: 'short-outage',
  routes: ['replay', 'direct'],
  point: 'first request',
  holdTimeoutMs: SHORT_HOLD_TIMEOUT_MS,
  async play({ servers, writers, hold }) {
    const held = await hold();
    for (const { relay } of writers) relay.pauseAtError();
    await withoutPrimary(servers, () => {
      held!.release();
      return until('an error for each write', () => writers.every(({ relay }) => relay.errors.length > 0));
    });
    await servers.settle();
    for (const { relay } of writers) relay.resume();
  },
};

/** The replicas have each commit, but its client gets an error. What the client sends next finds a healthy cluster. */
const outageInCommit: Fault = {
  name: 'outage-in-commit',
  routes: ['replay', 'direct'],
  point: 'commit',
  holdTimeoutMs: SHORT_HOLD_TIMEOUT_MS,
  async play(round) {
    const { servers, writers } = round;
    // The writers' roles have `synchronous_commit = remote_apply`.
    await servers.cluster.pauseReplication();
    round.begin();
    await untilAllWait(round, "wait_event = 'SyncRep'");
    const behind = 'select from pg_stat_replication where flush_lsn < pg_current_wal_flush_lsn()';
    await until('the replicas have the commits', async () => (await servers.query(behind)).length === 0);
    for (const { relay } of writers) relay.pause();
    await withoutPrimary(servers, () =>
      until('an error for each commit', () => writers.every(({ relay }) => relay.errors.length > 0)),
    );
    await servers.settle();
    await servers.cluster.resumeReplication();
    for (const { relay } of writers) relay.resume();
  },
};

/** Each write waits for a lock. Clients can reconnect at once: to the cluster's router, or directly to the primary. */
const proxyStop: Fault = {
  name: 'proxy-stop',
  routes: ['replay', 'direct'],
  point: 'lock',
  async play(round) {
    const { servers, writers } = round;
    const { parent, bin } = servers.cluster;
    const env = { UNDERSTUDY_SERVERS: servers.primaryUrl(), UNDERSTUDY_PROXY_DRAIN_TIMEOUT_MS: '200' };
    const proxy =
      servers.route === 'direct' ? null : await spawnExternalProxy([], `${parent}/${writers[0]!.role}`, env, bin);
    const lockers = [...new Set(writers.map(({ database }) => servers.primaryUrl(database)))].map(
      url => new pg.Client(url),
    );
    let waiters: string;
    try {
      await proxy?.waitForLog(/listens/);
      servers.proxyPort = proxy?.port ?? null;
      await round.reconnect();
      for (const locker of lockers) {
        await locker.connect();
        await locker.query(LOCK_EVERYTHING);
      }
      round.begin();
      const pids = await untilAllWait(round, "wait_event_type = 'Lock'");
      waiters = `from pg_stat_activity where pid in (${pids.join()})`;
      servers.proxyPort = null;
      // A fast shutdown ends the backends in the same way.
      if (proxy === null) await servers.query(TERMINATE_WRITERS);
    } finally {
      await proxy?.stop();
      for (const locker of lockers) await locker.end();
    }
    await until('the end of the stopped backends', async () => (await servers.query(`select ${waiters}`)).length === 0);
  },
};

export const FAULTS: readonly Fault[] = [kill, switchover, outage, shortOutage, outageInCommit, proxyStop];

const TERMINATE_WRITERS = `select pg_terminate_backend(pid) from pg_stat_activity
  where usesysid in (select member from pg_auth_members where roleid = 'app'::regrole)`;

/** Blocks each `nextval` and each update. A table lock would already block the preparation of a statement. */
const LOCK_EVERYTHING = `begin; do $$ declare name regclass; begin
  for name in select relid from pg_stat_user_tables loop execute format('select from %s for update', name); end loop;
  for name in select seqrelid from pg_sequence loop execute format('alter sequence %s no cycle', name); end loop;
end $$`;

/** Waits until each writer has a backend that satisfies the condition, and returns the PIDs of those backends. */
function untilAllWait({ servers, writers }: Round, condition: string): Promise<string[]> {
  let missing: string[] = [];
  const poll = async (): Promise<string[] | null> => {
    const rows = await servers.query(`select pid, usename from pg_stat_activity where ${condition}`);
    const roles = writers.map(({ role }) => role);
    missing = roles.filter(role => !rows.some(row => row['usename'] === role));
    return missing.length > 0 ? null : rows.filter(row => roles.includes(row['usename']!)).map(row => row['pid']!);
  };
  return until(`each writer has ${condition}`, poll, undefined, () => `Missing: ${missing.join(', ')}`);
}

/** Kills the primary, and lets no member take over until `work` has ended. */
async function withoutPrimary(servers: Servers, work: () => Promise<unknown>): Promise<void> {
  const { cluster } = servers;
  await servers.command('cluster', 'pause');
  const { postmasterPid } = primaryOf(await cluster.status());
  const backends = await servers.query("select pid from pg_stat_activity where backend_type = 'client backend'");
  process.kill(postmasterPid!, 'SIGKILL');
  // A backend outlives its postmaster for a moment, in which it could still serve a request.
  for (const { pid } of backends) await until('the end of a backend', async () => !(await findProcess(Number(pid))));
  await work();
  await servers.command('cluster', 'resume');
  await cluster.waitForStatus('another postmaster', ({ members }) =>
    members.some(member => member.role === 'primary' && (member.postmasterPid ?? postmasterPid) !== postmasterPid),
  );
}
