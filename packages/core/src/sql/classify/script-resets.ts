// Finds what may reset a setting in a script that is too long to be analyzed as a whole.

import { analyzeFunctionSource } from '../catalog/function-source.ts';
import { splitStatements } from '../rewrite/statement-ends.ts';
import type { LocatedStatement, ScriptResets, SessionEffect } from '../statement/parsed-query.ts';
import { type SqlToken, tokenizeSqlWithSpans } from '../syntax/tokenizer.ts';
import type { SqlClassifier } from './classifier.ts';

export const MAX_RESETS = 10_000;

function isCodeThatMayReset({ kind, text }: SqlToken): boolean {
  const code = kind === 'string' && analyzeFunctionSource(text, 'plpgsql');
  return code && (code.sideEffects === 'unknown' || code.resetSettingNames.size > 0);
}

/**
 * Finds the SET, RESET and DISCARD statements for which `countResets` is positive. Returns null if the counts add up to
 * more than `MAX_RESETS`. Pauses after about `stepBytes` of work, and analyzes no longer statement.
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
      if (end - start > stepBytes) isComplete = false;
      else if (mayHaveCode) isComplete &&= !tokenizeSqlWithSpans(sql.subarray(start, end)).some(isCodeThatMayReset);
      else {
        const statement = classifier.analyze(sql, start, end).classification.parsed.statements[0]!;
        isComplete &&= statement.kind !== 'unknown';
        const count = statement.kind === 'session' ? countResets(statement.effect) : 0;
        total += count;
        if (total > MAX_RESETS) return null;
        if (count > 0) commands.push({ statement, index, end });
        if (count > 0 && index === 0) first = sql.subarray(start, end);
      }
      yield;
    }
    yield;
  }
  return { commands, isComplete, soleCommand: index === 0 ? first : null };
}
