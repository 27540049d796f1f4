// A workload of writers and readers at every consistency level that checks each read as it completes.

import type pg from 'pg';
import { acknowledgeFailedWrite } from '../support/ledger.ts';
import { AcknowledgedCounter } from './acknowledged.ts';
import { CHECKED_LEVELS, type CheckedLevel, checkCounterRead, checkListRead, type ReadExpectation } from './checker.ts';
import { Crowd } from './crowd.ts';
import { pause, WorkloadStats } from './tally.ts';

/** The lag bound of `bounded` sessions. It exceeds the delayed replica's delay, so that replica may serve them. */
export const BOUND_MS = 5000;
/** A writer starts a new list after this many values. */
const LIST_LENGTH = 100;
const WRITERS = 4;
const READERS_PER_LEVEL = 2;

const SESSION_LEVELS: Partial<Record<CheckedLevel, string>> = { token: 'session', transaction: 'eventual' };

interface Connection {
  readonly client: pg.Client;
  readonly level: CheckedLevel;
  /** By key, the values that this session wrote (`own`) and read (`seen`). */
  readonly own: Map<number, number>;
  readonly seen: Map<number, number>;
}

interface Handover {
  readonly key: number;
  readonly n: number;
  readonly token: string;
}

/**
 * Each writer writes 1, 2, 3 and so on to its own counter and list, and reads them back on the same connection. Readers
 * at every level read all counters and lists on other connections. Each read is checked against the writes acknowledged
 * before it was sent.
 */
export class Workload extends WorkloadStats {
  readonly #newClient: () => pg.Client;
  readonly #counterTable: string;
  readonly #listTable: string;
  readonly #counters: readonly AcknowledgedCounter[] = Array.from(
    { length: WRITERS },
    () => new AcknowledgedCounter(2 * BOUND_MS),
  );
  /** By list key, the values whose append was acknowledged. */
  readonly #lists = new Map<number, Set<number>>();
  readonly #handovers: Handover[] = [];
  readonly #running: Promise<void>[] = [];
  readonly #crowd: Crowd;
  #stopped = false;

  /** @param name The suffix of the workload's table names. */
  constructor(name: string, newClient: () => pg.Client) {
    super();
    this.#newClient = newClient;
    this.#crowd = new Crowd(`crowd_of_${name}`, newClient, this);
    this.#counterTable = `counters_of_${name}`;
    this.#listTable = `lists_of_${name}`;
  }

  get table(): string {
    return this.#listTable;
  }

  async prepare(): Promise<void> {
    await this.#crowd.prepare();
    const { client } = await this.#connect('strong');
    await client.query(`create table ${this.#counterTable}(key int primary key, value int not null)`);
    await client.query(`create table ${this.#listTable}(key int primary key, items int[] not null)`);
    await client.query(
      `insert into ${this.#counterTable} select k, 0 from generate_series(0, ${WRITERS + READERS_PER_LEVEL - 1}) k`,
    );
    await client.end();
  }

  start(): void {
    this.#running.push(this.#crowd.run(() => this.#stopped));
    const levels: readonly CheckedLevel[] = ['strong', 'session', 'eventual'];
    for (let id = 0; id < WRITERS; id++)
      this.#running.push(this.#write(id, levels[id % levels.length] as CheckedLevel));
    for (const level of CHECKED_LEVELS)
      for (let i = 0; i < READERS_PER_LEVEL; i++)
        this.#running.push(level === 'transaction' ? this.#increment(WRITERS + i) : this.#read(level));
  }

  async stop(): Promise<void> {
    this.#stopped = true;
    await Promise.all(this.#running);
  }

  /** Returns the acknowledged appends that the primary does not have. */
  async missing(): Promise<string[]> {
    const { client } = await this.#connect('strong');
    const { rows } = await client.query<{ key: number; items: number[] }>(
      `/* understudy:primary */ select key, items from ${this.#listTable}`,
    );
    await client.end();
    const stored = new Map(rows.map(({ key, items }) => [key, new Set(items)]));
    return [...this.#lists].flatMap(([key, numbers]) =>
      [...numbers].filter(n => !stored.get(key)?.has(n)).map(n => `${key}:${n}`),
    );
  }

  async #connect(level: CheckedLevel): Promise<Connection> {
    const client = this.#newClient();
    client.on('error', error => this.unexpectedErrors.push(`connection lost: ${error.message}`));
    await client.connect();
    await client.query(`set understudy.consistency = '${SESSION_LEVELS[level] ?? level}'`);
    await client.query(`set understudy.max_lag_ms = ${BOUND_MS}`);
    return { client, level, own: new Map(), seen: new Map() };
  }

  async #write(id: number, level: CheckedLevel): Promise<void> {
    const connection = await this.#connect(level);
    for (let n = 1; !this.#stopped; n++) {
      if (await this.#tryWrite(connection, `update ${this.#counterTable} set value = $2 where key = $1`, [id, n])) {
        this.#counters[id]?.record(n, performance.now());
        connection.own.set(id, n);
        if (n % 5 === 0) await this.#handOver(connection, id, n);
      }
      await this.#append(connection, id, n);
      await this.#readCounter(connection, id);
      await this.#readList(connection, listKeyFor(id, n));
      await pause();
    }
    await connection.client.end();
  }

  /**
   * Increments a counter of its own by reading it and writing the next value, so a stale read would lose an update. A
   * writer's counter is read before and after the write, to check that the primary shows what the replica has shown.
   */
  async #increment(key: number): Promise<void> {
    let connection = await this.#connect('transaction');
    let { client } = connection;
    const table = this.#counterTable;
    const read = async (sql: string, id: number): Promise<{ value: number; port: number }> =>
      (await client.query(sql, [id])).rows[0];
    for (let n = 0, acknowledged = 0; !this.#stopped; n++) {
      let isCommitting = false;
      try {
        await client.query('begin');
        if (n % 2 === 1) await client.query('savepoint s');
        await this.#readCounter(connection, n % WRITERS, read);
        const { value } = await read(`select value from ${table} where key = $1`, key);
        this.anomalies.record(
          'transaction',
          value < acknowledged ? ['lost'] : [],
          () => `counter ${key} shows ${value}`,
        );
        await client.query(`update ${table} set value = $2 where key = $1`, [key, value + 1]);
        await this.#readCounter(connection, n % WRITERS, read);
        isCommitting = true;
        await client.query('commit');
        acknowledged = value + 1;
        this.writes += 1;
      } catch (error) {
        // A transaction that a failover interrupts may fail with 40001, and may have read a commit that was lost.
        const { code, severity } = error as pg.DatabaseError;
        const isInDoubt = isCommitting && code === '08007' && severity === 'FATAL';
        if (code !== '40001' && !isInDoubt) this.recordFailedWrite(error as Error);
        connection.seen.clear();
        if (isInDoubt) {
          // The router closes the connection of a COMMIT with an unknown outcome.
          client.removeAllListeners('error').on('error', () => undefined);
          connection = await this.#connect('transaction');
          client = connection.client;
        } else await client.query('rollback');
      }
      await pause();
    }
    await client.end();
  }

  async #append(connection: Connection, id: number, n: number): Promise<void> {
    const key = listKeyFor(id, n);
    const table = this.#listTable;
    const sql = `insert into ${table} values ($1, array[$2::int]) on conflict (key) do update set items = ${table}.items || $2::int`;
    const acknowledged = this.#lists.get(key) ?? new Set();
    this.#lists.set(key, acknowledged);
    if (await this.#tryWrite(connection, sql, [key, n])) acknowledged.add(n);
  }

  /** Runs a write and returns true if it was acknowledged. */
  async #tryWrite({ client }: Connection, sql: string, values: readonly number[]): Promise<boolean> {
    try {
      await client.query(sql, [...values]);
      this.writes += 1;
      return true;
    } catch (error) {
      this.recordFailedWrite(error as { code?: string; message: string });
      await acknowledgeFailedWrite(client);
      return false;
    }
  }

  async #handOver({ client }: Connection, key: number, n: number): Promise<void> {
    try {
      const { rows } = await client.query<{ 'understudy.token': string }>('show understudy.token');
      this.#handovers.push({ key, n, token: rows[0]!['understudy.token'] });
      if (this.#handovers.length > 100) this.#handovers.shift();
    } catch (error) {
      this.unexpectedErrors.push(`token: ${(error as Error).message}`);
    }
  }

  async #read(level: CheckedLevel): Promise<void> {
    const connection = await this.#connect(level);
    for (let n = 0; !this.#stopped; n++) {
      const key = n % WRITERS;
      if (level === 'token') await this.#takeToken(connection);
      else if (n % 10 === 9)
        await this.#readList(connection, listKeyFor(key, Math.max(1, this.#counters[key]!.newest)));
      else await this.#readCounter(connection, key);
      await pause();
    }
    await connection.client.end();
  }

  async #takeToken(connection: Connection): Promise<void> {
    const handover = this.#handovers.shift();
    if (handover === undefined) return;
    await connection.client.query(`set understudy.token = '${handover.token}'`);
    connection.own.set(handover.key, Math.max(handover.n, connection.own.get(handover.key) ?? 0));
    await this.#readCounter(connection, handover.key);
  }

  async #readCounter(
    connection: Connection,
    key: number,
    read = (sql: string, id: number) => this.#queryRow<{ value: number; port: number }>(connection, sql, id),
  ): Promise<void> {
    const counter = this.#counters[key]!;
    const sentAtMs = performance.now();
    const expected: ReadExpectation = {
      acknowledged: counter.newest,
      acknowledgedBeforeBound: counter.before(sentAtMs - BOUND_MS),
      own: connection.own.get(key) ?? 0,
      seen: connection.seen.get(key) ?? 0,
    };
    const row = await read(`select value, inet_server_port() as port from ${this.#counterTable} where key = $1`, key);
    if (row === null) return;
    this.recordRead(connection.level, row.port);
    const found = checkCounterRead({ ...expected, level: connection.level, value: row.value });
    this.anomalies.record(
      connection.level,
      found,
      () =>
        `counter ${key} shows ${row.value}, expected ${JSON.stringify(expected)}, sent at ${Math.round(sentAtMs)} ms, answered by port ${row.port}`,
    );
    connection.seen.set(key, Math.max(row.value, expected.seen));
  }

  async #readList(connection: Connection, key: number): Promise<void> {
    const row = await this.#queryRow<{ items: number[]; port: number }>(
      connection,
      `select items, inet_server_port() as port from ${this.#listTable} where key = $1`,
      key,
    );
    if (row === null) return;
    this.recordRead(connection.level, row.port);
    const acknowledged = this.#lists.get(key) ?? new Set();
    const first = Math.max(1, (key % LISTS_PER_WRITER) * LIST_LENGTH);
    const items = row.items.map(n => n - first + 1);
    const relative = new Set([...acknowledged].map(n => n - first + 1));
    const found = checkListRead({ level: connection.level, items, acknowledged: relative });
    this.anomalies.record(
      connection.level,
      found,
      () => `list ${key} shows ${row.items.slice(-5).join(' ')} at its end, answered by port ${row.port}`,
    );
  }

  async #queryRow<T extends pg.QueryResultRow>({ client }: Connection, sql: string, key: number): Promise<T | null> {
    try {
      return (await client.query<T>(sql, [key])).rows[0] ?? null;
    } catch (error) {
      this.recordFailedRead(error as { code?: string; message: string });
      return null;
    }
  }
}

const LISTS_PER_WRITER = 1_000_000;

/** Returns the key of the list to which a writer appends this value. */
function listKeyFor(writer: number, n: number): number {
  return writer * LISTS_PER_WRITER + Math.floor(n / LIST_LENGTH);
}
