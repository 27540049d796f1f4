// Clients that compete for locks, draw IDs under a lock, and exchange notifications. `checkCoordination` verifies their
// recorded history.

import { setTimeout as sleep } from 'node:timers/promises';
import pg from 'pg';
import { until } from '../support/wait.ts';
import {
  type CommittedNotification,
  type CoordinationHistory,
  type DrawnId,
  LOCK_KINDS,
  type LockHold,
  type LockKind,
} from './coordination-checker.ts';

const LOCK_SQL: Readonly<Record<LockKind, string>> = {
  'session advisory': 'select pg_advisory_lock(1)',
  'transaction advisory': 'select pg_advisory_xact_lock(2)',
  table: 'lock table guarded_table in exclusive mode',
  row: 'select from guarded_row for update',
};

/**
 * The times for which a client stays idle with its lock, in turn. The long one spans a whole failover, so that a rival
 * reaches the next primary first.
 */
const HOLD_TIMES_MS = [4000, 10, 10];
const CLIENTS_PER_LOCK = 2;
const NOTIFIERS = 3;
/** The pause between two notifications, and after an error. */
const PAUSE_MS = 50;
const LISTENERS = 2;
/** A listener subscribes to this many other channels first, as one with a channel for each queue does. */
const OTHER_CHANNELS = 20;
const LAST_NOTIFICATION_TIMEOUT_MS = 10_000;
/** The SQLSTATEs of a lost primary, and of a full disk. */
const EXPECTED_CODES: ReadonlySet<string> = new Set(['57P01', '40001', '08007', '53100']);

/** A client that remembers whether its connection has ended. */
class Client extends pg.Client {
  isClosed = false;
  /** True if the router has closed the connection because the idle transaction had lost its locks. */
  hasLostLocks = false;
}

/** Runs the clients through the cluster's endpoint, and records what they observe. */
export class CoordinationWorkload {
  /** Errors that no client should ever see, as SQLSTATE and message. */
  readonly unexpectedErrors: string[] = [];
  readonly #holds: LockHold[] = [];
  readonly #ids: DrawnId[] = [];
  readonly #notifications: CommittedNotification[] = [];
  readonly #listeners: { client: Client; listeningAtMs: number; received: string[] }[] = [];
  readonly #urls: readonly string[];
  #connectionCount = 0;
  readonly #running: Promise<void>[] = [];
  readonly #clients = new Set<Client>();
  #stopped = false;

  /** New connections use the URLs in turn. */
  constructor(...urls: readonly string[]) {
    this.#urls = urls;
  }

  async prepare(): Promise<void> {
    const client = await this.#connect();
    await client.query(`create table guarded_table(); create table guarded_row as select 1 as id;
      create table outbox(id serial primary key, client text)`);
    await client.end();
  }

  start(): void {
    for (const lock of LOCK_KINDS)
      for (let i = 1; i <= CLIENTS_PER_LOCK; i++)
        this.#repeat(lock === 'session advisory', (client, n) => {
          const holdMs = HOLD_TIMES_MS[(n + i) % HOLD_TIMES_MS.length]!;
          return lock === 'session advisory'
            ? this.#holdSessionLock(client, `client ${i}`, holdMs)
            : this.#holdTransactionLock(client, lock, `client ${i}`, holdMs);
        });
    for (let i = 1; i <= NOTIFIERS; i++) this.#repeat(false, (client, n) => this.#notify(client, `${i}:${n}`));
    for (let i = 1; i <= LISTENERS; i++) this.#repeat(true, client => this.#listen(client));
  }

  /** Stops the clients, and returns what they have observed. */
  async stop(): Promise<CoordinationHistory> {
    this.#stopped = true;
    await Promise.all(this.#running);
    const hasAll = (): true | null =>
      this.#listeners.every(({ client, received }) => client.isClosed || received.includes('last')) || null;
    try {
      await this.#notify(await this.#connect(), 'last');
      // If the notification does not arrive, the checker reports it.
      await until('the last notification', hasAll, LAST_NOTIFICATION_TIMEOUT_MS).catch(() => undefined);
    } catch (error) {
      this.unexpectedErrors.push(`last notification: ${(error as Error).message}`);
    }
    const listeners = this.#listeners.map(({ client, ...listener }) => ({ ...listener, stayedOpen: !client.isClosed }));
    await Promise.all([...this.#clients].map(client => client.end()));
    return { holds: this.#holds, ids: this.#ids, notifications: this.#notifications, listeners };
  }

  async #connect(): Promise<Client> {
    const client = new Client({ connectionString: this.#urls[this.#connectionCount++ % this.#urls.length] });
    this.#clients.add(client);
    client.on('error', () => (client.isClosed = true));
    client.connection.on('errorMessage', ({ message }: Error) => {
      client.hasLostLocks ||= message.endsWith('locks of its transaction');
    });
    client.on('end', () => this.#clients.delete(client));
    await client.connect();
    return client;
  }

  /**
   * Repeats `step` until the workload stops. A client that has session state reconnects after each error, and so does
   * one that has lost its transaction's locks. Any other client rolls back, and must find its connection still open.
   */
  #repeat(hasSessionState: boolean, step: (client: Client, n: number) => Promise<void>): void {
    const run = async (): Promise<void> => {
      let client: Client | null = null;
      for (let n = 0; !this.#stopped; n++) {
        try {
          client ??= await this.#connect();
          await step(client, n);
        } catch (error) {
          const { code, message, severity } = error as pg.DatabaseError;
          const isCommitInDoubt = code === '08007' && severity === 'FATAL';
          const reconnects = hasSessionState || client?.hasLostLocks || isCommitInDoubt;
          const isExpected = code === undefined ? reconnects && client?.isClosed : EXPECTED_CODES.has(code);
          if (!isExpected) this.unexpectedErrors.push(`coordination: ${code ?? 'no code'} ${message}`);
          await sleep(PAUSE_MS);
          if (!reconnects) await client?.query('rollback').catch(() => undefined);
          if (client === null || (!reconnects && !client.isClosed)) continue;
          if (!reconnects) this.unexpectedErrors.push(`coordination: connection lost after: ${message}`);
          client.isClosed = true;
          await client.end();
          client = null;
        }
      }
    };
    this.#running.push(run());
  }

  /** Acts like an elected leader, which takes an open connection as proof that it still has its lock. */
  async #holdSessionLock(client: Client, name: string, holdMs: number): Promise<void> {
    const lock = 'session advisory';
    await client.query(LOCK_SQL[lock]);
    const fromMs = performance.now();
    await sleep(holdMs);
    await client.query('select 1').catch(() => undefined);
    const untilMs = performance.now();
    await client.query('select pg_advisory_unlock(1)');
    this.#holds.push({ lock, client: name, fromMs, untilMs });
  }

  async #holdTransactionLock(client: Client, lock: LockKind, name: string, holdMs: number): Promise<void> {
    await client.query('begin');
    await client.query(LOCK_SQL[lock]);
    const fromMs = performance.now();
    const drawn =
      lock === 'transaction advisory'
        ? await client.query<{ id: number }>('insert into outbox(client) values ($1) returning id', [name])
        : null;
    await sleep(holdMs);
    const commitSentAtMs = performance.now();
    let committedAtMs: number | null = null;
    try {
      await client.query('commit');
      committedAtMs = performance.now();
      this.#holds.push({ lock, client: name, fromMs, untilMs: commitSentAtMs });
    } finally {
      if (drawn !== null) this.#ids.push({ id: drawn.rows[0]!.id, commitSentAtMs, committedAtMs });
    }
    // The row is consumed, as in a queue. The primary key would otherwise hide an ID that is issued twice.
    if (drawn !== null) await client.query('delete from outbox where id = $1', [drawn.rows[0]!.id]);
  }

  async #notify(client: Client, payload: string): Promise<void> {
    const sentAtMs = performance.now();
    await client.query("select pg_notify('news', $1)", [payload]);
    this.#notifications.push({ payload, sentAtMs, committedAtMs: performance.now() });
    await sleep(PAUSE_MS);
  }

  /** Listens until the workload stops. Rejects when the connection is closed. */
  async #listen(client: Client): Promise<void> {
    const received: string[] = [];
    client.on('notification', ({ payload = '' }) => received.push(payload));
    for (let i = 0; i < OTHER_CHANNELS; i++) await client.query(`listen other_${i}`);
    await client.query('listen news');
    this.#listeners.push({ client, listeningAtMs: performance.now(), received });
    while (!this.#stopped) {
      if (client.isClosed) throw new Error('the connection was closed');
      await sleep(PAUSE_MS);
    }
  }
}
