// Has every worker of every proxy replace its pooled backends, as PgBouncer's RECONNECT does, and watches them exit.

import { performance } from 'node:perf_hooks';
import { setTimeout as sleep } from 'node:timers/promises';
import { type AnsweringWorker, askWorker } from './collect.ts';

/** A client that has just written keeps its backend for up to ten seconds, because it may still call currval(). */
const TIMEOUT_MS = 12_000;
const POLL_INTERVAL_MS = 100;

/** The numbers of pooled backends, by the outcome of their replacement. */
export interface Replacement {
  readonly closed: number;
  /** A transaction, a pinned session or a client that goes on writing has them. */
  readonly inUse: number;
  /** They are in no client's hands, but were still open after the timeout. */
  readonly kept: number;
}

/** `database` is null for all. Rejects if the worker does not answer. */
export async function replaceBackends(
  { router, worker }: AnsweringWorker,
  database: string | null,
): Promise<Replacement> {
  const workerIndex = worker - 1;
  const deadlineMs = performance.now() + TIMEOUT_MS;
  const { holders: old = [] } = await askWorker(router, { kind: 'replace-backends', workerIndex, database });
  const keys = new Set(old.map(([backend]) => backend));
  for (;;) {
    await sleep(POLL_INTERVAL_MS);
    const { holders = [] } = await askWorker(router, { kind: 'list-backends', workerIndex });
    const open = holders.filter(([backend]) => keys.has(backend));
    const kept = open.filter(([, client]) => client === null).length;
    if (kept === 0 || performance.now() > deadlineMs)
      return { closed: keys.size - open.length, inUse: open.length - kept, kept };
  }
}
