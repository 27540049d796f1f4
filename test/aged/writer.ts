// Inserts numbered rows continuously, and remembers what the server said about each.

import { setTimeout as sleep } from 'node:timers/promises';
import type pg from 'pg';

const INTERVAL_MS = 50;
/** The errors with which the router says that a transaction was rolled back (G9). */
const ROLLED_BACK = new Set(['57P01', '40001']);

export class Writer {
  /** The rows that the table must have. */
  acknowledged = new Set<number>();
  /** The rows that the table may have. It must have no others. */
  readonly inDoubt = new Set<number>();
  lastId = 0;
  readonly #pool: pg.Pool;
  readonly #table: string;
  #loop: Promise<void> | null = null;
  #isStopping = false;

  constructor(pool: pg.Pool, table: string) {
    this.#pool = pool;
    this.#table = table;
  }

  start(): void {
    this.#isStopping = false;
    this.#loop ??= this.#run();
  }

  /** Waits for the insert in flight. */
  async stop(): Promise<void> {
    this.#isStopping = true;
    await this.#loop;
    this.#loop = null;
  }

  /** Takes `rows` as the content of the table, which settles the rows in doubt. */
  reset(rows: Iterable<number>): void {
    this.acknowledged = new Set(rows);
    this.inDoubt.clear();
  }

  async #run(): Promise<void> {
    while (!this.#isStopping) {
      const id = ++this.lastId;
      try {
        await this.#pool.query(`insert into ${this.#table} values ($1, $2)`, [id, `<row ${id}>`]);
        this.acknowledged.add(id);
      } catch (error) {
        if (!ROLLED_BACK.has((error as pg.DatabaseError).code ?? '')) this.inDoubt.add(id);
      }
      await sleep(INTERVAL_MS);
    }
  }
}
