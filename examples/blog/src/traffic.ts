// Simulates the blog's visitors. Most read; some publish and then check that they can see their own write.

import { setTimeout as sleep } from 'node:timers/promises';
import { FIRST_POSTS } from './database.ts';
import { authorOf, bodyOf, sentenceOf, titleOf, topicOf } from './words.ts';

/** Handles an HTTP request. The generator calls the application directly, so that it does not measure sockets. */
export type Handle = (request: Request) => Response | Promise<Response>;

export interface TrafficPlan {
  readonly visitors: number;
  /** Mean pause between a visitor's requests. 0 means none. */
  readonly thinkMs: number;
  /** Reads per write. Infinity means only reads, and 0 only writes. */
  readonly readsPerWrite: number;
  /** Whether visitors keep cookies, and with them their session token. */
  readonly cookies: boolean;
}

/** Counts since the statistics were last taken. */
export interface Tally {
  reads: number;
  writes: number;
  /** Writes that their author did not see on the next read. */
  stale: number;
  failedReads: number;
  /** Writes that failed and were retried once. */
  retriedWrites: number;
  /** The highest number of retries by one author since the start. */
  retriedWritesOfOne: number;
  /** Writes whose retry failed too. */
  failedWrites: number;
  latenciesMs: number[];
}

const newTally = (): Tally => ({
  reads: 0,
  writes: 0,
  stale: 0,
  failedReads: 0,
  retriedWrites: 0,
  retriedWritesOfOne: 0,
  failedWrites: 0,
  latenciesMs: [],
});

/** Runs a changeable number of simulated visitors. */
export class Traffic {
  readonly #handle: Handle;
  #plan: TrafficPlan;
  #tally: Tally = newTally();
  #running = 0;
  #posts = FIRST_POSTS;
  #stopped = false;
  readonly #visits: Set<Promise<void>> = new Set();

  constructor(handle: Handle, plan: TrafficPlan) {
    this.#handle = handle;
    this.#plan = plan;
  }

  get visitors(): number {
    return this.#plan.visitors;
  }

  change(plan: Partial<TrafficPlan>): void {
    this.#plan = { ...this.#plan, ...plan };
    while (!this.#stopped && this.#running < this.#plan.visitors) this.#come(this.#running++);
  }

  start(): void {
    this.change({});
  }

  async stop(): Promise<void> {
    this.#stopped = true;
    await Promise.all(this.#visits);
  }

  take(): Tally {
    const tally = this.#tally;
    this.#tally = newTally();
    return tally;
  }

  #come(number: number): void {
    const visit = this.#visit(new Browser(this.#handle, authorOf(number))).finally(() => this.#visits.delete(visit));
    this.#visits.add(visit);
  }

  /** Runs one visitor until traffic stops or the number of visitors is reduced. */
  async #visit(browser: Browser): Promise<void> {
    while (!this.#stopped && this.#running <= this.#plan.visitors) {
      const { readsPerWrite, thinkMs, cookies } = this.#plan;
      browser.keepsCookies = cookies;
      if (Math.random() * (readsPerWrite + 1) < 1) await this.#write(browser);
      else await this.#read(browser, this.#somewhere());
      if (thinkMs > 0) await sleep(-Math.log(1 - Math.random()) * thinkMs);
    }
    this.#running -= 1;
  }

  #somewhere(): string {
    const dice = Math.random();
    const post = 1 + Math.floor(Math.random() ** 2 * this.#posts);
    if (dice < 0.2) return '/';
    if (dice < 0.8) return `/posts/${post}`;
    if (dice < 0.9) return `/authors/${encodeURIComponent(authorOf(post))}`;
    return dice < 0.95 ? `/search?q=${topicOf(post)}` : '/feed';
  }

  async #read(browser: Browser, path: string): Promise<string | null> {
    const start = performance.now();
    const answer = await browser.get(path);
    this.#tally.reads += 1;
    this.#tally.latenciesMs.push(performance.now() - start);
    if (answer.status >= 500) this.#tally.failedReads += 1;
    return answer.status === 200 ? await answer.text() : null;
  }

  /** Publishes a post or a comment, follows the redirect, and checks that the text is there. */
  async #write(browser: Browser): Promise<void> {
    const dice = Math.floor(Math.random() * 1000);
    // A unique marker by which the author recognizes the text.
    const words = `letter ${Math.random().toString(36).slice(2, 8)}`;
    const comments = Math.random() < 0.5;
    const [path, form] = comments
      ? [`/posts/${1 + Math.floor(Math.random() * FIRST_POSTS)}/comments`, { author: browser.name, body: `${sentenceOf(dice)} (${words})` }]
      : ['/posts', { author: browser.name, title: titleOf(dice), body: `${bodyOf(dice)}\n\n(${words})` }];
    let answer = await browser.post(path, form);
    if (answer.status >= 500) {
      this.#tally.retriedWrites += 1;
      browser.retries += 1;
      this.#tally.retriedWritesOfOne = Math.max(this.#tally.retriedWritesOfOne, browser.retries);
      answer = await browser.post(path, form);
      if (answer.status >= 500) this.#tally.failedWrites += 1;
    }
    const where = answer.headers.get('location');
    if (where === null) return;
    this.#tally.writes += 1;
    const page = await this.#read(browser, where.replace(/#.*/, ''));
    if (!page?.includes(words)) this.#tally.stale += 1;
    if (!comments) this.#posts = Math.max(this.#posts, Number(where.split('/')[2]));
  }
}

/** A visitor's browser, which submits forms and keeps the cookie. */
class Browser {
  readonly name: string;
  readonly #handle: Handle;
  keepsCookies = true;
  retries = 0;
  #cookie = '';

  constructor(handle: Handle, name: string) {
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
    const answer = await this.#handle(new Request(`http://letters.example${path}`, { ...init, headers }));
    this.#cookie = answer.headers.get('set-cookie')?.split(';')[0] ?? this.#cookie;
    return answer;
  }
}
