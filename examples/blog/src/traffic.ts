// Simulates the blog's visitors. Most read; some publish and then check that they can see their own write.

import { setTimeout as sleep } from 'node:timers/promises';
import { SEED_POST_COUNT } from './database.ts';
import { sampleAuthor, sampleBody, sampleSearchTerm, sampleSentence, sampleTitle } from './sample-text.ts';

/** Handles an HTTP request. The generator calls the application directly, so that it does not measure sockets. */
export type RequestHandler = (request: Request) => Response | Promise<Response>;

export interface TrafficPlan {
  readonly visitors: number;
  /** Mean pause between a visitor's requests. 0 means none. */
  readonly thinkMs: number;
  /** Reads per write. Infinity means only reads, and 0 only writes. */
  readonly readsPerWrite: number;
  /** Whether visitors keep cookies, and with them their session token. */
  readonly cookies: boolean;
  /** The share of the reads, from 0 to 1, that ask for the one post that has gone viral. */
  readonly viralShare?: number;
}

/** Counts since the statistics were last taken. */
export interface TrafficStats {
  reads: number;
  writes: number;
  /** Writes that their author did not see on the next read. */
  stale: number;
  failedReads: number;
  /** Writes that failed and were retried once. */
  retriedWrites: number;
  /** The highest number of retries by one author since the start. */
  maxRetriesPerAuthor: number;
  /** Writes whose retry failed too. */
  failedWrites: number;
  latenciesMs: number[];
}

const createStats = (): TrafficStats => ({
  reads: 0,
  writes: 0,
  stale: 0,
  failedReads: 0,
  retriedWrites: 0,
  maxRetriesPerAuthor: 0,
  failedWrites: 0,
  latenciesMs: [],
});

/** Runs a changeable number of simulated visitors. */
export class TrafficGenerator {
  readonly #handle: RequestHandler;
  #plan: TrafficPlan;
  #stats: TrafficStats = createStats();
  #running = 0;
  #posts = SEED_POST_COUNT;
  #stopped = false;
  readonly #visits: Set<Promise<void>> = new Set();

  constructor(handle: RequestHandler, plan: TrafficPlan) {
    this.#handle = handle;
    this.#plan = plan;
  }

  get visitors(): number {
    return this.#plan.visitors;
  }

  change(plan: Partial<TrafficPlan>): void {
    this.#plan = { ...this.#plan, ...plan };
    while (!this.#stopped && this.#running < this.#plan.visitors) this.#addVisitor(this.#running++);
  }

  start(): void {
    this.change({});
  }

  async stop(): Promise<void> {
    this.#stopped = true;
    await Promise.all(this.#visits);
  }

  takeStats(): TrafficStats {
    const stats = this.#stats;
    this.#stats = createStats();
    return stats;
  }

  #addVisitor(number: number): void {
    const visit = this.#visit(new Browser(this.#handle, sampleAuthor(number))).finally(() =>
      this.#visits.delete(visit),
    );
    this.#visits.add(visit);
  }

  /** Runs one visitor until traffic stops or the number of visitors is reduced. */
  async #visit(browser: Browser): Promise<void> {
    while (!this.#stopped && this.#running <= this.#plan.visitors) {
      const { readsPerWrite, thinkMs, cookies } = this.#plan;
      browser.keepsCookies = cookies;
      if (Math.random() * (readsPerWrite + 1) < 1) await this.#write(browser);
      else await this.#read(browser, this.#randomPath());
      if (thinkMs > 0) await sleep(-Math.log(1 - Math.random()) * thinkMs);
    }
    this.#running -= 1;
  }

  #randomPath(): string {
    if (Math.random() < (this.#plan.viralShare ?? 0)) return '/posts/1';
    const dice = Math.random();
    const post = 1 + Math.floor(Math.random() ** 2 * this.#posts);
    if (dice < 0.2) return '/';
    if (dice < 0.8) return `/posts/${post}`;
    if (dice < 0.9) return `/authors/${encodeURIComponent(sampleAuthor(post))}`;
    return dice < 0.95 ? `/search?q=${sampleSearchTerm(post)}` : '/feed';
  }

  async #read(browser: Browser, path: string): Promise<string | null> {
    const start = performance.now();
    const response = await browser.get(path);
    this.#stats.reads += 1;
    this.#stats.latenciesMs.push(performance.now() - start);
    if (response.status >= 500) this.#stats.failedReads += 1;
    return response.status === 200 ? await response.text() : null;
  }

  /** Publishes a post or a comment, follows the redirect, and checks that the text is there. */
  async #write(browser: Browser): Promise<void> {
    const dice = Math.floor(Math.random() * 1000);
    // A unique marker by which the author recognizes the text.
    const marker = `letter ${Math.random().toString(36).slice(2, 8)}`;
    const isComment = Math.random() < 0.5;
    const [path, form] = isComment
      ? [
          `/posts/${1 + Math.floor(Math.random() * SEED_POST_COUNT)}/comments`,
          { author: browser.name, body: `${sampleSentence(dice)} (${marker})` },
        ]
      : ['/posts', { author: browser.name, title: sampleTitle(dice), body: `${sampleBody(dice)}\n\n(${marker})` }];
    let response = await browser.post(path, form);
    if (response.status >= 500) {
      this.#stats.retriedWrites += 1;
      browser.retries += 1;
      this.#stats.maxRetriesPerAuthor = Math.max(this.#stats.maxRetriesPerAuthor, browser.retries);
      response = await browser.post(path, form);
      if (response.status >= 500) this.#stats.failedWrites += 1;
    }
    const location = response.headers.get('location');
    if (location === null) return;
    this.#stats.writes += 1;
    const page = await this.#read(browser, location.replace(/#.*/, ''));
    if (!page?.includes(marker)) this.#stats.stale += 1;
    if (!isComment) this.#posts = Math.max(this.#posts, Number(location.split('/')[2]));
  }
}

/** A visitor's browser, which submits forms and keeps the cookie. */
class Browser {
  readonly name: string;
  readonly #handle: RequestHandler;
  keepsCookies = true;
  retries = 0;
  #cookie = '';

  constructor(handle: RequestHandler, name: string) {
    this.#handle = handle;
    this.name = name;
  }

  get(path: string): Promise<Response> {
    return this.#send(path, {});
  }

  post(path: string, form: Record<string, string>): Promise<Response> {
    return this.#send(path, { method: 'POST', body: new URLSearchParams(form) });
  }

  async #send(path: string, init: RequestInit): Promise<Response> {
    const headers: Record<string, string> = this.keepsCookies && this.#cookie !== '' ? { cookie: this.#cookie } : {};
    const response = await this.#handle(new Request(`http://letters.example${path}`, { ...init, headers }));
    this.#cookie = response.headers.get('set-cookie')?.split(';')[0] ?? this.#cookie;
    return response;
  }
}
