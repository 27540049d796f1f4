// The background workload of the guided tour: a small blog with many reads and few writes.

import { setTimeout as pause } from 'node:timers/promises';
import pg from 'pg';
import type { TourWorkloadStats } from '../api/types.ts';
import { withClient } from './connections.ts';

export const TOUR_SCHEMA_NAME = 'understudy_tour';
const POST_COUNT = 200;
/** These rates give about 100 reads per write, with a load light enough not to slow the user's machine. */
const READER_COUNT = 4;
const READ_EVERY_MS = 20;
const WRITE_EVERY_MS = 500;
const RECONNECT_MS = 100;
const RATE_WINDOW_MS = 2000;

const SETUP_SQL = `
create schema if not exists ${TOUR_SCHEMA_NAME};
create table if not exists ${TOUR_SCHEMA_NAME}.posts(id int primary key, title text not null, body text not null);
create table if not exists ${TOUR_SCHEMA_NAME}.comments(id bigserial primary key, post int not null, words text not null);
create table if not exists ${TOUR_SCHEMA_NAME}.ledger(run text not null, n int not null, primary key (run, n));
insert into ${TOUR_SCHEMA_NAME}.posts select i, 'Post ' || i, repeat('word ', 50) from generate_series(1, ${POST_COUNT}) i on conflict do nothing;
analyze ${TOUR_SCHEMA_NAME}.posts`;

/** Runs clients that read posts and one client that writes comments, all through the router. */
export class BlogWorkload {
  readonly #url: string;
  readonly #stopController = new AbortController();
  readonly #recentStatements: { readonly kind: 'read' | 'write'; readonly atMs: number }[] = [];
  #clientLoops: Promise<unknown> = Promise.resolve();
  #reads = 0;
  #writes = 0;
  #failed = 0;
  #lastFailure: string | null = null;

  private constructor(url: string) {
    this.#url = url;
  }

  /** Creates the tables and starts the clients. Server errors propagate. */
  static async start(url: string): Promise<BlogWorkload> {
    await withClient(url, client => client.query(SETUP_SQL));
    const blog = new BlogWorkload(url);
    const readers = Array.from({ length: READER_COUNT }, () => blog.#runClient('read', READ_EVERY_MS));
    blog.#clientLoops = Promise.all([...readers, blog.#runClient('write', WRITE_EVERY_MS)]);
    return blog;
  }

  /** Stops the clients and drops the tables. */
  async stop(): Promise<void> {
    this.#stopController.abort();
    await this.#clientLoops;
    await withClient(this.#url, client => client.query(`drop schema if exists ${TOUR_SCHEMA_NAME} cascade`));
  }

  get stats(): TourWorkloadStats {
    this.#pruneRecent();
    const rate = (kind: 'read' | 'write'): number =>
      Math.round(
        (this.#recentStatements.filter(statement => statement.kind === kind).length * 10_000) / RATE_WINDOW_MS,
      ) / 10;
    return {
      readsPerSecond: rate('read'),
      writesPerSecond: rate('write'),
      reads: this.#reads,
      writes: this.#writes,
      failed: this.#failed,
      lastFailure: this.#lastFailure,
    };
  }

  /** Runs one client, which reconnects when its connection is lost. */
  async #runClient(kind: 'read' | 'write', everyMs: number): Promise<void> {
    const { signal } = this.#stopController;
    while (!signal.aborted) {
      await withClient(this.#url, async client => {
        while (!signal.aborted) {
          await this.#runStatement(client, kind);
          await pause(everyMs, undefined, { signal }).catch(() => undefined);
        }
      }).catch((error: Error) => this.#recordFailure(error));
      await pause(RECONNECT_MS, undefined, { signal }).catch(() => undefined);
    }
  }

  async #runStatement(client: pg.Client, kind: 'read' | 'write'): Promise<void> {
    const post = 1 + Math.floor(Math.random() * POST_COUNT);
    try {
      if (kind === 'read')
        await client.query(`select title, body from ${TOUR_SCHEMA_NAME}.posts where id = $1`, [post]);
      else
        await client.query(`insert into ${TOUR_SCHEMA_NAME}.comments(post, words) values ($1, $2)`, [
          post,
          'Well said.',
        ]);
    } catch (error) {
      // After a server error, ROLLBACK keeps the connection usable. Any other error means that it is broken.
      if (!(error instanceof pg.DatabaseError)) throw error;
      this.#recordFailure(error);
      return void (kind === 'write' && (await client.query('rollback')));
    }
    if (kind === 'read') this.#reads += 1;
    else this.#writes += 1;
    this.#recentStatements.push({ kind, atMs: performance.now() });
    this.#pruneRecent();
  }

  #recordFailure(error: Error): void {
    if (this.#stopController.signal.aborted) return;
    this.#failed += 1;
    this.#lastFailure = error.message;
  }

  #pruneRecent(): void {
    const windowStartMs = performance.now() - RATE_WINDOW_MS;
    while (this.#recentStatements[0] && this.#recentStatements[0].atMs < windowStartMs) this.#recentStatements.shift();
  }
}
