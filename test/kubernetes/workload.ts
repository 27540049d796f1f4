// An application with a pool and without retries. It records what a single server would never show.

import assert from 'node:assert/strict';
import { randomUUID } from 'node:crypto';
import { setTimeout } from 'node:timers/promises';
import pg from 'pg';
import { untilPasses } from './kubectl.ts';

const THINK_MS = 50;
const REPORT_MS = 200;

export class Workload {
  readonly acknowledged: string[] = [];
  readonly errors: string[] = [];
  staleReads = 0;
  /** The longest time between two acknowledged writes. */
  pauseMs = 0;
  readonly #pool: pg.Pool;
  readonly #loops: readonly Promise<void>[];
  #lastWriteAtMs: number | undefined;
  #isStopped = false;

  constructor(login: pg.ClientConfig) {
    this.#pool = new pg.Pool(login).on('error', () => undefined);
    this.#pool.on('connect', client => client.on('error', () => undefined));
    this.#loops = [
      this.#repeat('write', client => this.#write(client)),
      this.#repeat('read', client => this.#read(client, this.acknowledged.at(-1))),
      this.#repeat('report', client => this.#report(client)),
    ];
  }

  /** Resolves after some more writes have succeeded. */
  async progress(): Promise<void> {
    const count = this.acknowledged.length;
    await untilPasses(() => assert(this.acknowledged.length > count + 3, `no write succeeds: ${this.errors.at(-1)}`));
  }

  async stop(): Promise<void> {
    this.#isStopped = true;
    await Promise.all(this.#loops);
    await this.#pool.end();
  }

  async #repeat(name: string, work: (client: pg.PoolClient) => Promise<void>): Promise<void> {
    for (; !this.#isStopped; await setTimeout(THINK_MS)) {
      let client: pg.PoolClient | undefined;
      try {
        client = await this.#pool.connect();
        await work(client);
        client.release();
      } catch (error) {
        this.errors.push(`${new Date().toISOString()} ${name}: ${(error as Error).message}`);
        client?.release(true);
      }
    }
  }

  async #write(client: pg.PoolClient): Promise<void> {
    const id = randomUUID();
    await client.query('begin');
    await client.query('insert into ledger values ($1)', [id]);
    await client.query('commit');
    this.acknowledged.push(id);
    const nowMs = performance.now();
    this.pauseMs = Math.max(this.pauseMs, nowMs - (this.#lastWriteAtMs ?? nowMs));
    this.#lastWriteAtMs = nowMs;
  }

  async #read(client: pg.PoolClient, id: string | undefined): Promise<void> {
    if (id && (await client.query('select from ledger where id = $1', [id])).rowCount !== 1) this.staleReads++;
  }

  /** Holds a snapshot on one server, so the router cannot move it. */
  async #report(client: pg.PoolClient): Promise<void> {
    const id = this.acknowledged.at(-1);
    await client.query('begin isolation level repeatable read read only');
    await this.#read(client, id);
    await setTimeout(REPORT_MS);
    await this.#read(client, id);
    await client.query('commit');
  }
}
