// The interactive lab at /lab. It runs simulated visitors against the blog, shows each server's load, and lets the user add traffic, add replicas, delay replay or kill the primary.

import { readFileSync } from 'node:fs';
import type { Hono } from 'hono';
import type { BlogCluster, Member } from './cluster.ts';
import { Door } from './door.ts';
import { replayLate } from './late.ts';
import { quantile } from './live.ts';
import { Traffic } from './traffic.ts';

/** Number of visitors before a post goes viral. */
const VISITORS = 40;
const MAX_TIMES = 16;
/** The servers, the blog, the visitors and the browser share one machine, so the default of 20 ms would often expire while waiting for a CPU. */
const FRESH_WAIT_MS = 500;
const TICK_MS = 1000;
const SAMPLES_KEPT = 60;
const NOTES_KEPT = 6;

/** One second of activity. Rates are per second. */
interface Sample {
  readonly atMs: number;
  readonly reads: Readonly<Record<string, number>>;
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
  readonly #cluster: BlogCluster;
  readonly #doors: Readonly<Record<'strong' | 'eventual', Door>>;
  readonly #traffic: Traffic;
  readonly #say: (line: string) => void;
  #level: 'strong' | 'eventual' = 'strong';
  #late: { readonly ended: AbortController; readonly done: Promise<void> } | null = null;
  #times = 1;
  #members: readonly Member[] = [];
  #samples: readonly Sample[] = [];
  #notes: readonly Note[] = [];
  #latenciesMs: readonly number[] = [];
  #ticking: NodeJS.Timeout | null = null;
  #busy: string | null = null;

  constructor(cluster: BlogCluster, say: (line: string) => void) {
    this.#cluster = cluster;
    this.#say = say;
    const [strong, eventual] = (['strong', 'eventual'] as const).map(level => new Door(cluster.clientUrl, level, FRESH_WAIT_MS));
    this.#doors = { strong: strong!, eventual: eventual! };
    const plan = { visitors: VISITORS, thinkMs: 100, readsPerWrite: 100, cookies: false };
    this.#traffic = new Traffic(request => this.#doors[this.#level].handle(request), plan);
  }

  /** The blog for human visitors, always at consistency level `strong`. */
  get app(): Hono {
    return this.#doors.strong.app;
  }

  async start(): Promise<void> {
    await this.#doors.strong.prepare();
    this.#traffic.start();
    let [before, at] = [this.#reads(), performance.now()];
    this.#ticking = setInterval(() => {
      const [now, seconds] = [this.#reads(), (performance.now() - at) / 1000];
      at = performance.now();
      const reads = Object.fromEntries(Object.entries(now).map(([id, count]) => [id, (count - (before[id] ?? 0)) / seconds]));
      before = now;
      this.#take(reads, seconds);
      void this.#cluster.members().then(
        members => (this.#members = members),
        () => undefined,
      );
    }, TICK_MS);
  }

  async stop(): Promise<void> {
    if (this.#ticking) clearInterval(this.#ticking);
    await this.#setLate(false);
    await this.#traffic.stop();
    await Promise.all(Object.values(this.#doors).map(door => door.close()));
  }

  /** Sets the number of visitors to this multiple of the usual number. */
  crowd(times: number): void {
    this.#times = Math.min(MAX_TIMES, Math.max(1, Math.round(times) || 1));
    this.#traffic.change({ visitors: VISITORS * this.#times });
    this.#note(this.#times === 1 ? 'The usual readers' : `A post goes viral: ${this.#times} times the readers`);
  }

  get times(): number {
    return this.#times;
  }

  addReplica(): void {
    this.#work('A replica is being copied…', async () => {
      await this.#cluster.addReplica();
      return 'One more replica takes reads';
    });
  }

  killPrimary(): void {
    this.#work('The primary is killed…', async () => `${await this.#cluster.killPrimary()} was killed`);
  }

  /** Call this before the first request, because Hono accepts no routes after that. */
  routes(app: Hono): void {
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
      if (what === 'crowd') this.crowd(Number(value));
      else if (what === 'add') this.addReplica();
      else if (what === 'kill') this.killPrimary();
      else if (what === 'eventual') this.#setLevel(value === 'on' ? 'eventual' : 'strong');
      else if (what === 'late') await this.#setLate(value === 'on');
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
      times: this.#times,
      p50Ms: quantile(this.#latenciesMs, 0.5),
      p99Ms: quantile(this.#latenciesMs, 0.99),
      eventual: this.#level === 'eventual',
      late: this.#late !== null,
      busy: this.#busy,
    };
  }

  #reads(): Record<string, number> {
    const sum: Record<string, number> = {};
    for (const { pool } of Object.values(this.#doors)) {
      for (const [id, count] of Object.entries(pool.routes.reads)) sum[id] = (sum[id] ?? 0) + count;
    }
    return sum;
  }

  #take(reads: Readonly<Record<string, number>>, seconds: number): void {
    const { writes, stale, failedReads, failedWrites, latenciesMs } = this.#traffic.take();
    const sample = { atMs: Date.now(), reads, writes: writes / seconds, stale, failed: failedReads + failedWrites };
    this.#samples = [...this.#samples, sample].slice(-SAMPLES_KEPT);
    this.#latenciesMs = latenciesMs;
    const byServer = Object.entries(reads).map(([id, rate]) => `${id} ${Math.round(rate)}`);
    this.#say(
      `${this.#traffic.visitors} visitors · writes/s ${sample.writes.toFixed(1)} · reads/s by server: ${byServer.join('  ')} · stale ${stale}`,
    );
  }

  #note(text: string): void {
    this.#notes = [...this.#notes, { atMs: Date.now(), text }].slice(-NOTES_KEPT);
    this.#say(text);
  }

  /** Runs one cluster operation at a time, and ignores others meanwhile. */
  #work(begun: string, work: () => Promise<string>): void {
    if (this.#busy !== null) return;
    this.#busy = begun;
    this.#note(begun);
    work()
      .then(
        text => this.#note(text),
        (error: Error) => this.#note(error.message),
      )
      .finally(() => (this.#busy = null));
  }

  #setLevel(level: 'strong' | 'eventual'): void {
    this.#level = level;
    this.#note(level === 'strong' ? 'Reads are always fresh again' : 'Reads take any replica, fresh or not');
  }

  async #setLate(isLate: boolean): Promise<void> {
    if (isLate === (this.#late !== null)) return;
    if (this.#late === null) {
      const ended = new AbortController();
      this.#late = { ended, done: replayLate(this.#cluster, ended.signal).catch(() => undefined) };
      this.#note('Replicas are 0.25 s late');
      return;
    }
    const { ended, done } = this.#late;
    this.#late = null;
    ended.abort();
    await done;
    this.#note('Replicas are in time again');
  }
}
