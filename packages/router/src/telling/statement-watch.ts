// Samples routed statements for live display.

import type { RoutedStatement, StatementSample } from '@understudy/core/routing';

/** Maximum number of statements in one sample. */
export const SAMPLE_LIMIT = 40;
/** Longer texts are truncated, since they are only displayed. */
const TEXT_LIMIT_BYTES = 400;

/** A completed statement, as reported by its session. Its text is decoded only if it ends up in a sample. */
export interface AnsweredStatement {
  readonly fingerprint: Uint8Array;
  readonly kind: RoutedStatement['kind'];
  readonly member: string;
  readonly reason: string;
  readonly waitMs: number;
  readonly runMs: number;
  readonly endedAtMs: number;
}

/** Collects a uniform random sample (reservoir sampling) of the statements since the last `takeSample`. While it is inactive, a statement costs only a check of `active`. */
export class StatementWatch {
  #active = false;
  #kept: AnsweredStatement[] = [];
  #seen = 0;
  readonly #random: () => number;

  constructor(random: () => number = Math.random) {
    this.#random = random;
  }

  get active(): boolean {
    return this.#active;
  }

  /** Starts or stops sampling, and discards the current sample. */
  setActive(active: boolean): void {
    this.#active = active;
    this.#kept = [];
    this.#seen = 0;
  }

  note(statement: AnsweredStatement): void {
    this.#seen += 1;
    if (this.#kept.length < SAMPLE_LIMIT) this.#kept.push(statement);
    else {
      const place = Math.floor(this.#random() * this.#seen);
      if (place < SAMPLE_LIMIT) this.#kept[place] = statement;
    }
  }

  /** Returns the sample since the last call, or null if no statement was routed. */
  take(nowMs: number): StatementSample | null {
    if (this.#seen === 0) return null;
    const statements = this.#kept.map(({ fingerprint, ...rest }) => ({ text: textOf(fingerprint), ...rest }));
    const sample = { atMs: nowMs, statements, seen: this.#seen };
    this.#kept = [];
    this.#seen = 0;
    return sample;
  }
}

/** Decodes and truncates a fingerprint, which is a statement's text without literals and comments. */
export function textOf(fingerprint: Uint8Array): string {
  const text = Buffer.from(fingerprint.buffer, fingerprint.byteOffset, Math.min(fingerprint.length, TEXT_LIMIT_BYTES)).toString('utf8');
  return fingerprint.length > TEXT_LIMIT_BYTES ? `${text}…` : text;
}
