// A client that writes continuously and remembers which writes were acknowledged, so that the tour can count lost
// writes after a failover.

import { randomUUID } from 'node:crypto';
import { setTimeout as pause } from 'node:timers/promises';
import pg from 'pg';
import { TOUR_SCHEMA_NAME } from './blog-workload.ts';
import { withClient } from './connections.ts';

const RECONNECT_MS = 20;

export interface AckRecordingWriterResult {
  readonly acknowledged: number;
  /** Writes that were acknowledged but are missing on the current primary. */
  readonly lost: number;
  /** Statements that failed. The client cannot know their outcome, so they count as neither acknowledged nor lost. */
  readonly errors: number;
  /** The longest time between two acknowledged writes. */
  readonly longestGapMs: number;
  /** The number of times that a connection broke or could not be opened. */
  readonly reconnects: number;
}

/**
 * With `as-configured`, commits use the cluster's durability setting. With `async`, commits are acknowledged before any
 * replica has them, as with `durability: async`.
 */
export type CommitMode = 'as-configured' | 'async';

/** Runs `action` while the writers are writing, then stops the writers, even if `action` fails. */
export async function runThenStopWriters<T>(
  writers: readonly AckRecordingWriter[],
  action: () => Promise<T>,
): Promise<T> {
  try {
    return await action();
  } finally {
    await Promise.all(writers.map(writer => writer.stop()));
  }
}

/** Inserts numbered rows as fast as they are acknowledged, and records the acknowledged numbers. */
export class AckRecordingWriter {
  readonly #url: string;
  readonly #commitMode: CommitMode;
  readonly #runId = randomUUID();
  readonly #acknowledgedRows: number[] = [];
  readonly #writeLoopDone: Promise<void>;
  #stopped = false;
  #nextRowNumber = 1;
  #errors = 0;
  #reconnects = 0;
  #lastAckMs = performance.now();
  #longestGapMs = 0;

  constructor(url: string, commitMode: CommitMode = 'as-configured') {
    this.#url = url;
    this.#commitMode = commitMode;
    this.#writeLoopDone = this.#writeLoop();
  }

  get acknowledgedCount(): number {
    return this.#acknowledgedRows.length;
  }

  async stop(): Promise<void> {
    this.#stopped = true;
    await this.#writeLoopDone;
  }

  /** Stops writing and compares the acknowledged rows with those on the primary. */
  async finish(): Promise<AckRecordingWriterResult> {
    await this.stop();
    const result = await withClient(this.#url, client =>
      client.query<{ n: number }>(`/* understudy:primary */ select n from ${TOUR_SCHEMA_NAME}.ledger where run = $1`, [
        this.#runId,
      ]),
    );
    const found = new Set(result.rows.map(row => row.n));
    return {
      acknowledged: this.#acknowledgedRows.length,
      lost: this.#acknowledgedRows.filter(n => !found.has(n)).length,
      errors: this.#errors,
      longestGapMs: Math.round(this.#longestGapMs),
      reconnects: this.#reconnects,
    };
  }

  async #writeLoop(): Promise<void> {
    while (!this.#stopped) {
      await withClient(this.#url, async client => {
        if (this.#commitMode === 'async') await client.query('set synchronous_commit = local');
        while (!this.#stopped) await this.#write(client);
      }).catch(() => (this.#reconnects += 1));
      if (!this.#stopped) await pause(RECONNECT_MS);
    }
  }

  async #write(client: pg.Client): Promise<void> {
    const n = this.#nextRowNumber++;
    try {
      await client.query(`insert into ${TOUR_SCHEMA_NAME}.ledger values ($1, $2)`, [this.#runId, n]);
    } catch (error) {
      this.#errors += 1;
      if (!(error instanceof pg.DatabaseError)) throw error;
      // The router closes a client that goes on after a lost write without this.
      await client.query('rollback');
      return;
    }
    const now = performance.now();
    if (this.#acknowledgedRows.length > 0) this.#longestGapMs = Math.max(this.#longestGapMs, now - this.#lastAckMs);
    this.#lastAckMs = now;
    this.#acknowledgedRows.push(n);
  }
}
