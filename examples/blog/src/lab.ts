// The interactive lab at /lab. It runs simulated visitors against the blog, shows each server's load, and lets the user
// add traffic, add replicas, delay replay or kill the primary.

import { readFileSync } from 'node:fs';
import type { Hono } from 'hono';
import type { Pool } from 'pg';
import type { TestCluster } from 'pg-understudy/testing';
import { describeLastFailover, fetchMembers, type Member } from './cluster.ts';
import { openPool } from './database.ts';
import { BlogSite } from './site.ts';
import { fetchReadCounts, quantile, type ReadCounts } from './stats.ts';
import { TrafficGenerator } from './traffic.ts';

/** Number of visitors before a post goes viral. */
const VISITORS = 40;
const MAX_MULTIPLIER = 16;
const TICK_MS = 1000;
const SAMPLES_KEPT = 60;
const NOTES_KEPT = 6;

/** One second of activity. Rates are per second. */
interface Sample {
  readonly atMs: number;
  readonly reads: Readonly<Record<string, number>>;
  /** Reads that got the response of an identical read, so that no server ran them. */
  readonly sharedReads: number;
  readonly writes: number;
  readonly stale: number;
  readonly failed: number;
}

interface Note {
  readonly atMs: number;
  readonly text: string;
}

/** The blog under adjustable traffic, with statistics for each server. */
export class Lab {
  readonly #cluster: TestCluster;
  readonly #sites: Readonly<Record<'strong' | 'eventual', BlogSite>>;
  /** A separate pool, so that the statistics do not wait behind the visitors. */
  readonly #statsPool: Pool;
  readonly #traffic: TrafficGenerator;
  readonly #log: (line: string) => void;
  #level: 'strong' | 'eventual' = 'strong';
  #multiplier = 1;
  #counts: ReadCounts = { reads: {}, sharedReads: 0 };
  #countedAtMs = 0;
  #members: readonly Member[] = [];
  #samples: readonly Sample[] = [];
  #notes: readonly Note[] = [];
  #latenciesMs: readonly number[] = [];
  #timer: NodeJS.Timeout | null = null;
  #busy: string | null = null;

  constructor(cluster: TestCluster, log: (line: string) => void) {
    this.#cluster = cluster;
    this.#log = log;
    this.#sites = { strong: new BlogSite(cluster, 'strong'), eventual: new BlogSite(cluster, 'eventual') };
    this.#statsPool = openPool(cluster.url);
    const plan = { visitors: VISITORS, thinkMs: 100, readsPerWrite: 100, cookies: false };
    this.#traffic = new TrafficGenerator(request => this.#sites[this.#level].handle(request), plan);
  }

  /** The blog for human visitors, always at consistency level `strong`. */
  get app(): Hono {
    return this.#sites.strong.app;
  }

  async start(): Promise<void> {
    await this.#sites.strong.prepare();
    this.#traffic.start();
    this.#countedAtMs = performance.now();
    this.#timer = setInterval(() => {
      void fetchReadCounts(this.#statsPool).then(
        counts => this.#recordSample(counts),
        (error: Error) => this.#addNote(error.message),
      );
      void fetchMembers(this.#cluster).then(
        members => (this.#members = members),
        () => undefined,
      );
    }, TICK_MS);
  }

  async stop(): Promise<void> {
    if (this.#timer) clearInterval(this.#timer);
    await this.#traffic.stop();
    await Promise.all(Object.values(this.#sites).map(site => site.close()));
    await this.#statsPool.end();
  }

  /** Sets the number of visitors to this multiple of the usual number. The additional reads are all of one post. */
  setTrafficMultiplier(multiplier: number): void {
    this.#multiplier = Math.min(MAX_MULTIPLIER, Math.max(1, Math.round(multiplier) || 1));
    this.#traffic.change({ visitors: VISITORS * this.#multiplier, viralShare: 1 - 1 / this.#multiplier });
    this.#addNote(
      this.#multiplier === 1 ? 'The usual readers' : `A post goes viral: ${this.#multiplier} times the readers`,
    );
  }

  get times(): number {
    return this.#multiplier;
  }

  addReplica(): void {
    this.#runOperation(
      'A replica is being copied…',
      async () => `${await this.#cluster.addReplica()} was added as a replica`,
    );
  }

  killPrimary(): void {
    this.#runOperation('The primary is killed…', async () => {
      const wasLate = this.#isLate;
      await this.#cluster.killPrimary();
      if (wasLate) this.#addNote('Replicas are in time again, because a failover ends the delay');
      return await describeLastFailover(this.#cluster);
    });
  }

  /** Call this before the first request, because Hono accepts no routes after that. */
  registerRoutes(app: Hono): void {
    const files = {
      '/lab': ['lab.html', 'text/html'],
      '/lab.css': ['lab.css', 'text/css'],
      '/lab.js': ['lab.js', 'text/javascript'],
    } as const;
    for (const [path, [file, type]] of Object.entries(files)) {
      const text = readFileSync(new URL(`../public/${file}`, import.meta.url), 'utf8');
      app.get(path, c => c.body(text, 200, { 'content-type': `${type}; charset=utf-8` }));
    }
    app.get('/lab/state', c => c.json(this.#state()));
    app.post('/lab/:what/:value', async c => {
      // Another site's page must not be able to kill servers here.
      if (c.req.header('sec-fetch-site') === 'cross-site') return c.notFound();
      const { what, value } = c.req.param();
      if (what === 'crowd') this.setTrafficMultiplier(Number(value));
      else if (what === 'add') this.addReplica();
      else if (what === 'kill') this.killPrimary();
      else if (what === 'eventual') this.#setLevel(value === 'on' ? 'eventual' : 'strong');
      else if (what === 'late') await this.#setReplayDelay(value === 'on');
      else return c.notFound();
      return c.json(this.#state());
    });
  }

  #state(): object {
    return {
      samples: this.#samples,
      notes: this.#notes,
      members: this.#members.map(({ id, role, state }) => ({ id, role, state })),
      visitors: this.#traffic.visitors,
      times: this.#multiplier,
      p50Ms: quantile(this.#latenciesMs, 0.5),
      p99Ms: quantile(this.#latenciesMs, 0.99),
      eventual: this.#level === 'eventual',
      late: this.#isLate,
      busy: this.#busy,
    };
  }

  #recordSample(counts: ReadCounts): void {
    const { writes, stale, failedReads, failedWrites, latenciesMs } = this.#traffic.takeStats();
    const [before, seconds] = [this.#counts, (performance.now() - this.#countedAtMs) / 1000];
    [this.#counts, this.#countedAtMs] = [counts, performance.now()];
    const reads = Object.fromEntries(
      Object.entries(counts.reads).map(([id, count]) => [id, (count - (before.reads[id] ?? 0)) / seconds]),
    );
    const sharedReads = (counts.sharedReads - before.sharedReads) / seconds;
    const sample = {
      atMs: Date.now(),
      reads,
      sharedReads,
      writes: writes / seconds,
      stale,
      failed: failedReads + failedWrites,
    };
    this.#samples = [...this.#samples, sample].slice(-SAMPLES_KEPT);
    this.#latenciesMs = latenciesMs;
    const byServer = Object.entries(reads).map(([id, rate]) => `${id} ${Math.round(rate)}`);
    this.#log(
      `${this.#traffic.visitors} visitors · writes/s ${sample.writes.toFixed(1)} · reads/s by server: ${byServer.join('  ')} · stale ${stale} · shared reads/s ${Math.round(sharedReads)}`,
    );
  }

  #addNote(text: string): void {
    this.#notes = [...this.#notes, { atMs: Date.now(), text }].slice(-NOTES_KEPT);
    this.#log(text);
  }

  /** Runs one cluster operation at a time, and ignores others meanwhile. */
  #runOperation(startMessage: string, work: () => Promise<string>): void {
    if (this.#busy !== null) return;
    this.#busy = startMessage;
    this.#addNote(startMessage);
    work()
      .then(
        text => this.#addNote(text),
        (error: Error) => this.#addNote(error.message),
      )
      .finally(() => (this.#busy = null));
  }

  #setLevel(level: 'strong' | 'eventual'): void {
    this.#level = level;
    this.#addNote(level === 'strong' ? 'Reads are always fresh again' : 'Reads take any replica, fresh or not');
  }

  get #isLate(): boolean {
    return this.#members.some(member => member.simulatedLagMs !== undefined);
  }

  async #setReplayDelay(isDelayed: boolean): Promise<void> {
    if (isDelayed === this.#isLate) return;
    try {
      await this.#cluster.setLag(isDelayed ? 250 : 0);
      this.#members = await fetchMembers(this.#cluster);
      this.#addNote(isDelayed ? 'Replicas are 0.25 s late' : 'Replicas are in time again');
    } catch (error) {
      this.#addNote((error as Error).message);
    }
  }
}
