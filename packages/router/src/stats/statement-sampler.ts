// Samples routed statements for live display.

import {
  describeRouteReason,
  type RoutedStatement,
  type RouteReason,
  type StatementSample,
} from '@understudy/core/routing';
import { replaceConstants } from '@understudy/sql';

/** Maximum number of statements in one sample. */
export const MAX_SAMPLED_STATEMENTS = 40;
/** Statement texts are truncated to this length, because they are only displayed. */
const MAX_TEXT_BYTES = 400;

/** A completed statement, as reported by its session. Its text is decoded only if it ends up in a sample. */
export interface CompletedStatement {
  readonly fingerprint: Uint8Array;
  readonly kind: RoutedStatement['kind'];
  readonly member: string;
  readonly reason: RouteReason;
  readonly waitMs: number;
  readonly runMs: number;
  readonly endedAtMs: number;
}

/**
 * Collects a uniform random sample (reservoir sampling) of the statements since the last `takeSample`. Callers check
 * `active` before they call `record`, so sampling costs almost nothing while it is off.
 */
export class StatementSampler {
  active = false;
  #reservoir: CompletedStatement[] = [];
  #seenCount = 0;
  readonly #random: () => number;

  constructor(random: () => number = Math.random) {
    this.#random = random;
  }

  /** Starts or stops sampling, and discards the current sample. */
  setActive(active: boolean): void {
    this.active = active;
    this.#reservoir = [];
    this.#seenCount = 0;
  }

  record(statement: CompletedStatement): void {
    this.#seenCount += 1;
    if (this.#reservoir.length < MAX_SAMPLED_STATEMENTS) this.#reservoir.push(statement);
    else {
      const index = Math.floor(this.#random() * this.#seenCount);
      if (index < MAX_SAMPLED_STATEMENTS) this.#reservoir[index] = statement;
    }
  }

  /** Returns the sample since the last call, or null if no statement was routed. */
  takeSample(nowMs: number): StatementSample | null {
    if (this.#seenCount === 0) return null;
    const statements = this.#reservoir.map(({ fingerprint, reason, ...rest }) => ({
      text: formatStatementFingerprint(fingerprint),
      reason: describeRouteReason(reason),
      ...rest,
    }));
    const sample = { atMs: nowMs, statements, seen: this.#seenCount };
    this.#reservoir = [];
    this.#seenCount = 0;
    return sample;
  }
}

/** Returns a fingerprint (a statement's normalized text) for display: truncated, and without constants. */
export function formatStatementFingerprint(fingerprint: Uint8Array): string {
  const text = replaceConstants(fingerprint.subarray(0, MAX_TEXT_BYTES));
  return fingerprint.length > MAX_TEXT_BYTES ? `${text}…` : text;
}
