// Finds what may reset a setting in a script that is too long to be analyzed as a whole.

import { analyzeFunctionSource } from '../catalog/function-source.ts';
import type { LocatedStatement, ScriptResets, SessionEffect } from '../statement/parsed-query.ts';
import { splitStatements } from '../syntax/statement-ends.ts';
import { forEachToken, type SqlToken, tokenizeSqlWithSpans } from '../syntax/tokenizer.ts';
import type { SqlClassifier } from './classifier.ts';

export const MAX_RESETS = 10_000;
const SPACE = 32;

function isCodeThatMayReset({ kind, text }: SqlToken): boolean {
  const code = kind === 'string' && analyzeFunctionSource(text, 'plpgsql');
  return code && (code.sideEffects === 'unknown' || code.resetSettingNames.size > 0);
}

/** Replaces each run of comments and whitespace with a space. Returns null if more than `stepBytes` remain. */
function* removeComments(sql: Uint8Array, stepBytes: number): Generator<void, Uint8Array | null> {
  const text = new Uint8Array(stepBytes).fill(SPACE);
  let [length, previousEnd] = [0, 0];
  const append = (_byteClass: number, from: number, to: number): void => {
    const offset = from > previousEnd ? length + 1 : length;
    [length, previousEnd] = [offset + to - from, to];
    if (length <= stepBytes) text.set(sql.subarray(from, to), offset);
  };
  for (let at = 0; at < sql.length; yield) {
    at = forEachToken(sql, sql.length, append, at, Math.min(at + stepBytes, sql.length));
    if (length > stepBytes) return null;
  }
  return text.subarray(0, length);
}

/**
 * Finds the SET, RESET and DISCARD statements for which `countResets` is positive. Returns null if the counts add up to
 * more than `MAX_RESETS`. Pauses after about `stepBytes` of work, and skips a statement whose tokens are longer.
 * `soleCommand` is set if the text has only one such statement and comments, and can therefore be analyzed after all.
 */
export function* findScriptResets(
  classifier: SqlClassifier,
  sql: Uint8Array,
  stepBytes: number,
  countResets: (effect: SessionEffect) => number,
): Generator<void, (ScriptResets & { readonly soleCommand: Uint8Array | null }) | null> {
  const commands: LocatedStatement[] = [];
  let first: Uint8Array | null = null;
  let [index, total, isComplete] = [-1, 0, true];
  for (const spans of splitStatements(sql, stepBytes)) {
    for (const { keyword, start, end } of spans) {
      index += 1;
      const mayHaveCode = keyword === 'do' || keyword === 'create';
      if (!mayHaveCode && !['set', 'reset', 'discard'].includes(keyword)) continue;
      const source = sql.subarray(start, end);
      const text = source.length > stepBytes ? yield* removeComments(source, stepBytes) : source;
      if (text === null) isComplete = false;
      else if (mayHaveCode) isComplete &&= !tokenizeSqlWithSpans(text).some(isCodeThatMayReset);
      else {
        const statement = classifier.analyze(text).classification.parsed.statements[0]!;
        isComplete &&= statement.kind !== 'unknown';
        const count = statement.kind === 'session' ? countResets(statement.effect) : 0;
        total += count;
        if (total > MAX_RESETS) return null;
        if (count > 0) commands.push({ statement, index, end });
        if (count > 0 && index === 0) first = text;
      }
      yield;
    }
    yield;
  }
  return { commands, isComplete, soleCommand: index === 0 ? first : null };
}
