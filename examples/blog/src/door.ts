// Wires the blog to a cluster at one consistency level, and runs simulated traffic against it.

import { setTimeout as sleep } from 'node:timers/promises';
import type { Hono } from 'hono';
import { Pool, type RouteCounts } from '@understudy/client';
import { makeApp } from './app.ts';
import { Blog } from './blog.ts';
import { openDatabase, prepareDatabase } from './database.ts';
import { type Tally, Traffic, type TrafficPlan } from './traffic.ts';

/** Time before measuring, so that connections are open and all floors are known. */
const WARM_UP_MS = 1_000;

export interface Run {
  readonly tally: Tally;
  /** The pool's route counts before and after the run. */
  readonly before: RouteCounts;
  readonly after: RouteCounts;
  readonly seconds: number;
}

/** One instance of the blog with its own pool. */
export class Door {
  readonly pool: Pool;
  readonly #db: ReturnType<typeof openDatabase>;
  readonly app: Hono;

  /** `freshWaitMs` is how long a read waits for a fresh replica before it goes to the primary. */
  constructor(url: string, consistency: 'strong' | 'session' | 'eventual', freshWaitMs: number = 20) {
    this.pool = new Pool({ connectionString: url, consistency, freshWaitMs, max: 20 });
    this.pool.on('error', () => undefined);
    this.#db = openDatabase(this.pool);
    this.app = makeApp(new Blog(this.#db), this.pool);
  }

  prepare(): Promise<void> {
    return prepareDatabase(this.#db);
  }

  visitors(plan: TrafficPlan): Traffic {
    return new Traffic(request => this.handle(request), plan);
  }

  /** Passes an HTTP request to the blog. */
  handle(request: Request): Response | Promise<Response> {
    return this.app.fetch(request);
  }

  /** Runs traffic for as long as `scenario` takes, and returns its statistics. */
  async run(plan: TrafficPlan, meanwhile: () => Promise<unknown>): Promise<Run> {
    const traffic = this.visitors(plan);
    traffic.start();
    await sleep(WARM_UP_MS);
    traffic.take();
    const [before, start] = [this.pool.routes, performance.now()];
    await meanwhile();
    const [after, seconds] = [this.pool.routes, (performance.now() - start) / 1000];
    const tally = traffic.take();
    await traffic.stop();
    return { tally, before, after, seconds };
  }

  close(): Promise<void> {
    return this.#db.destroy();
  }
}
