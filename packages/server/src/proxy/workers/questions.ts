// The hub's bookkeeping for requests between workers.

import type { Answer, Question } from './place.ts';

/** A worker that does not respond within this time is omitted from the result. */
const ANSWER_LIMIT_MS = 2_000;
/** Maximum number of pending requests. Further ones complete immediately with no responses. */
const MAX_OPEN = 10_000;

interface Open {
  readonly waitingFor: Set<number>;
  readonly answers: Answer[];
  readonly done: (answers: readonly Answer[]) => void;
  readonly timer: NodeJS.Timeout;
}

/** Fans a request out to several workers and collects their responses. */
export class Questions {
  readonly #open = new Map<number, Open>();
  #lastId = 0;

  /** Sends the request to these workers. `done` is called once, with the responses that arrived. */
  ask(slots: readonly number[], question: Question, put: (slot: number, id: number, question: Question) => void, done: Open['done']): void {
    if (slots.length === 0 || this.#open.size >= MAX_OPEN) return done([]);
    this.#lastId += 1;
    const id = this.#lastId;
    const timer = setTimeout(() => this.#close(id), ANSWER_LIMIT_MS);
    this.#open.set(id, { waitingFor: new Set(slots), answers: [], done, timer });
    for (const slot of slots) put(slot, id, question);
  }

  answered(id: number, slot: number, answer: Answer | null): void {
    const open = this.#open.get(id);
    if (open === undefined || !open.waitingFor.delete(slot)) return;
    if (answer !== null) open.answers.push(answer);
    if (open.waitingFor.size === 0) this.#close(id);
  }

  /** Stops waiting for a worker that has exited. */
  gone(slot: number): void {
    for (const id of this.#open.keys()) this.answered(id, slot, null);
  }

  #close(id: number): void {
    const open = this.#open.get(id);
    if (open === undefined) return;
    this.#open.delete(id);
    clearTimeout(open.timer);
    open.done(open.answers);
  }
}
