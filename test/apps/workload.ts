// The workload that every stack runs: users who read articles, and edit one in every twentieth request.
//
// Each user has articles of their own, so the right answer to every read is known. An edit is followed at once by a
// read of that article, which fails if it is stale.

import type { Application, Article } from './stack.ts';

const USERS = 4;
const ARTICLES_PER_USER = 3;
const READS_PER_WRITE = 19;

/** During faults, users write far more often, so that most faults meet a write. */
const READS_PER_WRITE_IN_FAULTS = 2;

/** The number of requests of one kind, and the errors of those that failed. */
interface Tally {
  requests: number;
  readonly failures: string[];
}

export type Tallies = Readonly<Record<'reads' | 'writes', Tally>>;

export class Workload {
  /** The number of requests that have been answered correctly. */
  answered = 0;
  readonly #application: Application;
  readonly #articlesByUser: Article[][];
  #rounds = 0;

  private constructor(application: Application, articlesByUser: Article[][]) {
    this.#application = application;
    this.#articlesByUser = articlesByUser;
  }

  /** Creates the users' articles through the application. */
  static async create(application: Application): Promise<Workload> {
    const articlesByUser = Array.from({ length: USERS }, (): Article[] => []);
    for (const [user, articles] of articlesByUser.entries()) {
      for (let i = 0; i < ARTICLES_PER_USER; i++) {
        const title = `Article${user}x${i}`;
        const text = textOf(title, 0);
        articles.push({ id: await application.create({ title, text }), title, text });
      }
    }
    return new Workload(application, articlesByUser);
  }

  /**
   * Runs whole rounds until `durationMs` has passed, so that every measurement has the same mix of requests. Rejects if
   * a request fails or gets a wrong answer.
   */
  async runRounds(durationMs: number, maxRounds = Number.POSITIVE_INFINITY): Promise<void> {
    const endAtMs = performance.now() + durationMs;
    for (let round = 0; round < maxRounds && performance.now() < endAtMs; round++) await this.#runRound();
  }

  /** All users at once make one edit and their reads. */
  async #runRound(): Promise<void> {
    const round = ++this.#rounds;
    await Promise.all(
      this.#articlesByUser.map(async articles => {
        const edited = round % articles.length;
        await this.#edit(articles, edited, round);
        for (let i = 0; i < READS_PER_WRITE; i++) await this.#read(articles[(edited + i) % articles.length]!, i);
      }),
    );
  }

  /**
   * All users edit and read until the signal is aborted. A user repeats a failed edit, as the article's text is unknown
   * until one has succeeded.
   */
  async runUntil(signal: AbortSignal): Promise<Tallies> {
    const tallies: Tallies = { reads: { requests: 0, failures: [] }, writes: { requests: 0, failures: [] } };
    const succeeds = (tally: Tally, request: Promise<unknown>): Promise<boolean> => {
      tally.requests += 1;
      return request.then(
        () => true,
        error => (tally.failures.push(String(error)), false),
      );
    };
    await Promise.all(
      this.#articlesByUser.map(async articles => {
        for (let edited = 0; !signal.aborted;) {
          if (!(await succeeds(tallies.writes, this.#edit(articles, edited, ++this.#rounds)))) continue;
          for (let i = 0; i < READS_PER_WRITE_IN_FAULTS; i++)
            await succeeds(tallies.reads, this.#read(articles[edited]!, i));
          edited = (edited + 1) % articles.length;
        }
      }),
    );
    return tallies;
  }

  async #edit(articles: Article[], index: number, version: number): Promise<void> {
    const article = { ...articles[index]!, text: textOf(articles[index]!.title, version) };
    await this.#application.update(article);
    articles[index] = article;
    this.answered += 1;
  }

  async #read(article: Article, turn: number): Promise<void> {
    const [page, expected] = turn % 2 === 0 ? (['show', article.text] as const) : (['list', article.title] as const);
    const answer = await this.#application[page](article);
    if (!answer.includes(expected)) throw new Error(`${page} lacks "${expected}": ${answer.slice(0, 500)}`);
    this.answered += 1;
  }
}

const textOf = (title: string, version: number): string => `Version ${version} of ${title} ends here`;
