// Wires the blog to a cluster at one consistency level, and runs simulated traffic against it.

import { randomUUID } from 'node:crypto';
import { setTimeout as sleep } from 'node:timers/promises';
import type { Hono } from 'hono';
import type { Pool } from 'pg';
import type { Consistency, TestCluster } from 'pg-understudy/testing';
import { createApp } from './app.ts';
import { openPool, prepareDatabase } from './database.ts';
import { fetchReadCounts, type ReadCounts } from './stats.ts';
import { TrafficGenerator, type TrafficPlan, type TrafficStats } from './traffic.ts';

/** Time before measuring, so that connections are open and all floors are known. */
const WARM_UP_MS = 1_000;
const COOKIE_SECRET = randomUUID();

export interface TrafficRun {
  readonly stats: TrafficStats;
  /** The router's counts before and after the run. */
  readonly before: ReadCounts;
  readonly after: ReadCounts;
  readonly seconds: number;
}

/** One instance of the blog with its own pool. */
export class BlogSite {
  readonly pool: Pool;
  readonly app: Hono;

  constructor(cluster: TestCluster, consistency: Consistency) {
    this.pool = openPool(cluster.urlWith(consistency));
    this.app = createApp(this.pool, consistency === 'session' ? COOKIE_SECRET : undefined);
  }

  prepare(): Promise<void> {
    return prepareDatabase(this.pool);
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
    const [before, start] = [await fetchReadCounts(this.pool), performance.now()];
    await scenario();
    const [after, seconds] = [await fetchReadCounts(this.pool), (performance.now() - start) / 1000];
    const stats = traffic.takeStats();
    await traffic.stop();
    return { stats, before, after, seconds };
  }

  close(): Promise<void> {
    return this.pool.end();
  }
}
