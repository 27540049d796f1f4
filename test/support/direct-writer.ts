// A background writer that connects straight to the given ports, for tests that check that no acknowledged write is
// lost.

import { setTimeout as pause } from 'node:timers/promises';
import pg from 'pg';
import { until } from './wait.ts';

/** Pause between rows and between logins. Without it the writer would take a CPU core from the system under test. */
const PACE_MS = 5;

/**
 * An application that inserts one row at a time into whichever of its servers accepts writes, and records which rows
 * were acknowledged.
 */
export class DirectWriter {
  readonly acknowledged: number[] = [];
  readonly errors: string[] = [];
  readonly #login: pg.ClientConfig;
  readonly #ports: readonly number[];
  #next = 1;
  #stopped = false;
  #done: Promise<void> = Promise.resolve();

  constructor(login: pg.ClientConfig, ports: readonly number[]) {
    this.#login = login;
    this.#ports = ports;
  }

  /** Creates the table, then starts writing. */
  async start(): Promise<void> {
    await this.#withClient(this.#ports[0]!, client => client.query('create table ledger(n int primary key)'));
    this.#done = this.#run();
  }

  async stop(): Promise<void> {
    this.#stopped = true;
    await this.#done;
  }

  /** Waits until `count` more rows have been acknowledged. */
  async waitForWrites(count: number): Promise<void> {
    const goal = this.acknowledged.length + count;
    await until(`${count} more rows`, () => this.acknowledged.length >= goal, 60_000);
  }

  /** Returns the acknowledged rows that are missing on the server at this port. */
  async findLostRows(port: number): Promise<number[]> {
    const acknowledged = [...this.acknowledged];
    const { rows } = await this.#withClient(port, client => client.query<{ n: number }>('select n from ledger'));
    const stored = new Set(rows.map(({ n }) => n));
    return acknowledged.filter(n => !stored.has(n));
  }

  async #withClient<T>(port: number, use: (client: pg.Client) => Promise<T>): Promise<T> {
    const client = new pg.Client({ ...this.#login, port });
    client.on('error', () => undefined);
    try {
      await client.connect();
      return await use(client);
    } finally {
      await client.end().catch(() => undefined);
    }
  }

  async #run(): Promise<void> {
    for (let turn = 0; !this.#stopped; turn++) {
      await this.#withClient(this.#ports[turn % this.#ports.length]!, client => this.#write(client)).catch(
        (error: Error) => this.errors.push(error.message),
      );
      await pause(PACE_MS);
    }
  }

  async #write(client: pg.Client): Promise<void> {
    const { rows } = await client.query<{ replica: boolean }>(
      '/* understudy:primary */ select pg_is_in_recovery() as replica',
    );
    while (!rows[0]!.replica && !this.#stopped) {
      const n = this.#next++;
      await client.query('insert into ledger values ($1)', [n]);
      this.acknowledged.push(n);
      await pause(PACE_MS);
    }
  }
}
