// Adds a timeout to every call of an archive storage.

import { ArchiveError, type ArchivePlace } from './place.ts';

/** Long enough for 16 MB over a slow link. */
const ANSWER_LIMIT_MS = 120_000;

/** Wraps a storage that may hang, such as a network share. A call that has timed out cannot be cancelled, so further calls fail immediately until it has completed, instead of piling up. */
export class LimitedPlace implements ArchivePlace {
  readonly title: string;
  readonly gatherMs: number;
  readonly #place: ArchivePlace;
  readonly #limitMs: number;
  #unanswered = 0;

  constructor(place: ArchivePlace, limitMs: number = ANSWER_LIMIT_MS) {
    this.title = place.title;
    this.gatherMs = place.gatherMs;
    this.#place = place;
    this.#limitMs = limitMs;
  }

  list = (prefix: string): Promise<readonly string[]> => this.#ask(() => this.#place.list(prefix));
  read = (name: string): Promise<Buffer | null> => this.#ask(() => this.#place.read(name));
  create = (name: string, content: Buffer): Promise<boolean> => this.#ask(() => this.#place.create(name, content));
  replace = (name: string, content: Buffer): Promise<void> => this.#ask(() => this.#place.replace(name, content));
  remove = (name: string): Promise<void> => this.#ask(() => this.#place.remove(name));

  async #ask<T>(work: () => Promise<T>): Promise<T> {
    if (this.#unanswered > 0) throw new ArchiveError('archive-unreachable', `${this.title} does not answer`);
    const answer = work();
    return await new Promise<T>((resolve, reject) => {
      let isLate = false;
      const timer = setTimeout(() => {
        isLate = true;
        this.#unanswered += 1;
        reject(new ArchiveError('archive-unreachable', `${this.title} has not answered for ${this.#limitMs / 1000} s`));
      }, this.#limitMs);
      const settled = (): void => {
        clearTimeout(timer);
        if (isLate) this.#unanswered -= 1;
      };
      answer.finally(settled).then(resolve, reject);
    });
  }
}
