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
 * Finds the SET, RESET and DISCARD statements that `isWanted` selects. Returns null if there are more than `MAX_RESETS`.
 * Pauses after about `stepBytes` of work, and analyzes no statement that is longer than that.
 */
export function* findScriptResets(
  classifier: SqlClassifier,
  sql: Uint8Array,
  stepBytes: number,
  isWanted: (effect: SessionEffect) => boolean,
): Generator<void, ScriptResets | null> {
  const commands: LocatedStatement[] = [];
  let [index, isComplete] = [-1, true];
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
        if (statement.kind === 'session' && isWanted(statement.effect)) commands.push({ statement, index, end });
        if (commands.length > MAX_RESETS) return null;
      }
      yield;
    }
    yield;
  }
  // No command can be added to a prepared statement, or to a DISCARD ALL.
  return index === 0 && commands.length === 1 ? { commands: [], isComplete: false } : { commands, isComplete };
}
