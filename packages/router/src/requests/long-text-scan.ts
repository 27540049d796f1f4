// Analyzes a long SQL text in steps, between which the router serves other clients.

import { setImmediate as nextTurn } from 'node:timers/promises';
import {
  type AnalyzedText,
  findScriptResets,
  MAX_RESETS,
  type SessionEffect,
  type SqlClassifier,
} from '@understudy/sql';
import { type CancelCause, queryCanceledError, type RouterFailure, tooManyResetsError } from '../errors.ts';

/** The size of a step. A shorter text needs no scan. */
export const SCAN_STEP_BYTES: number = 32 * 1024;

interface ScanContext {
  readonly classifier: SqlClassifier;
  readonly maxAnalyzedBytes: number;
  /** Returns how many of the client's startup settings the effect resets. */
  readonly countStartupResets: (effect: SessionEffect) => number;
}

type ScanState =
  | { readonly kind: 'running' }
  /** `analyze` classifies the text with the catalog of the moment at which it is called. */
  | { readonly kind: 'scanned'; readonly analyze: () => AnalyzedText }
  | { readonly kind: 'failed'; readonly error: RouterFailure };

/** The scan of one text. The constructor starts it. */
export class LongTextScan {
  state: ScanState = { kind: 'running' };
  readonly ended: Promise<void>;

  constructor(sql: Buffer, context: ScanContext) {
    this.ended = this.#run(scanInSteps(sql, context));
  }

  /** Makes the scan fail with 57014. Returns false if it has already succeeded. */
  cancel(cause: CancelCause): boolean {
    if (this.state.kind === 'scanned') return false;
    this.state = { kind: 'failed', error: queryCanceledError(cause) };
    return true;
  }

  async #run(steps: Generator<void, ScanState>): Promise<void> {
    for (; this.state.kind === 'running'; await nextTurn()) {
      const step = steps.next();
      if (!step.done) continue;
      this.state = step.value;
      return;
    }
  }
}

function* scanInSteps(
  sql: Buffer,
  { classifier, maxAnalyzedBytes, countStartupResets }: ScanContext,
): Generator<void, ScanState> {
  const analyze = yield* classifier.analyzeInSteps(sql, SCAN_STEP_BYTES, maxAnalyzedBytes);
  if (analyze !== null) return { kind: 'scanned', analyze };
  const resets = yield* findScriptResets(classifier, sql, SCAN_STEP_BYTES, countStartupResets);
  if (resets === null) return { kind: 'failed', error: tooManyResetsError(MAX_RESETS) };
  const { soleCommand } = resets;
  return {
    kind: 'scanned',
    analyze: () => (soleCommand ? classifier.analyze(soleCommand) : classifier.createUnknown('too-long', resets)),
  };
}
