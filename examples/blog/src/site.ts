// Wires the blog to a cluster at one consistency level, and runs simulated traffic against it.

import { setTimeout as sleep } from 'node:timers/promises';
import { Pool, type RouteCounts } from '@understudy/client';
import type { Hono } from 'hono';
import { createApp } from './app.ts';
import { Blog } from './blog.ts';
import { openDatabase, prepareDatabase } from './database.ts';
import { TrafficGenerator, type TrafficPlan, type TrafficStats } from './traffic.ts';

/** Time before measuring, so that connections are open and all floors are known. */
const WARM_UP_MS = 1_000;

export interface TrafficRun {
  readonly stats: TrafficStats;
  /** The pool's route counts before and after the run. */
  readonly before: RouteCounts;
  readonly after: RouteCounts;
  readonly seconds: number;
}

/** One instance of the blog with its own pool. */
export class BlogSite {
  readonly pool: Pool;
  readonly #db: ReturnType<typeof openDatabase>;
  readonly app: Hono;

  /** `freshWaitMs` is how long a read waits for a fresh replica before it goes to the primary. */
  constructor(url: string, consistency: 'strong' | 'session' | 'eventual', freshWaitMs: number = 20) {
    this.pool = new Pool({ connectionString: url, consistency, freshWaitMs, max: 20 });
    this.pool.on('error', () => undefined);
    this.#db = openDatabase(this.pool);
    this.app = createApp(new Blog(this.#db), this.pool);
  }

  prepare(): Promise<void> {
    return prepareDatabase(this.#db);
  }

  createTraffic(plan: TrafficPlan): TrafficGenerator {
    return new TrafficGenerator(request => this.handle(request), plan);
  }

  /** Passes an HTTP request to the blog. */
  handle(request: Request): Response | Promise<Response> {
    return this.app.fetch(request);
  }

  /** Runs traffic for as long as `scenario` takes, and returns its statistics. */
  async run(plan: TrafficPlan, scenario: () => Promise<unknown>): Promise<TrafficRun> {
    const traffic = this.createTraffic(plan);
    traffic.start();
    await sleep(WARM_UP_MS);
    traffic.takeStats();
    const [before, start] = [this.pool.routes, performance.now()];
    await scenario();
    const [after, seconds] = [this.pool.routes, (performance.now() - start) / 1000];
    const stats = traffic.takeStats();
    await traffic.stop();
    return { stats, before, after, seconds };
  }

  close(): Promise<void> {
    return this.#db.destroy();
  }
}
