// Stores the highest term (election number) that this member has promised. By promising a term, a member agrees to
// accept no WAL from a primary of a lower term. The stored value plays the role of Raft's persistent `currentTerm`.

import { join } from 'node:path';
import { UnderstudyError } from '@understudy/core/cluster';
import { existsSync, readFileSync } from '@understudy/os/fs';
import { writeFileDurably } from '@understudy/store';

/**
 * The file that holds a member's promised term. The file is written with fsync before the member reports the promise.
 * It is outside the data directory, so that a clone or a rewind cannot restore an older promise.
 */
export class PromisedTermFile {
  readonly #path: string;
  #term: number;

  /**
   * @throws `state-corrupt` if the file exists but is unreadable. Treating such a file as missing would break a promise
   *   made earlier.
   */
  constructor(memberDirectory: string) {
    this.#path = join(memberDirectory, 'promise.json');
    this.#term = existsSync(this.#path) ? readTerm(this.#path) : 0;
  }

  get term(): number {
    return this.#term;
  }

  /**
   * Records on disk that this member has promised `term`. Calls must not overlap.
   *
   * @throws RangeError if `term` is lower than the term already promised.
   */
  async promiseTerm(term: number): Promise<void> {
    if (term < this.#term) throw new RangeError(`the promised term cannot go back from ${this.#term} to ${term}`);
    if (term === this.#term) return;
    await writeFileDurably(this.#path, `${JSON.stringify({ term })}\n`);
    this.#term = term;
  }
}

function readTerm(path: string): number {
  try {
    const { term } = JSON.parse(readFileSync(path, 'utf8')) as { term?: unknown };
    if (typeof term !== 'number' || !Number.isSafeInteger(term) || term < 0)
      throw new Error('it does not hold a valid term');
    return term;
  } catch (error) {
    throw new UnderstudyError('state-corrupt', { path, why: (error as Error).message }, { cause: error });
  }
}
