// Finds what may reset a setting in a script that is too long to be analyzed as a whole.

import { analyzeFunctionSource } from '../catalog/function-source.ts';
import { splitStatements } from '../rewrite/statement-ends.ts';
import type { LocatedStatement, ScriptResets } from '../statement/parsed-query.ts';
import { type SqlToken, tokenizeSqlWithSpans } from '../syntax/tokenizer.ts';
import type { SqlClassifier } from './classifier.ts';

export const MAX_SETTING_COMMANDS = 1_000;
export const MAX_TOKEN_BYTES: number = 16 * 1024 * 1024;

function isCodeThatMayReset({ kind, text }: SqlToken): boolean {
  const code = kind === 'string' && analyzeFunctionSource(text, 'plpgsql');
  return code && (code.sideEffects === 'unknown' || code.resetSettingNames.size > 0);
}

/** Pauses after about `stepBytes` of work, and analyzes no statement that is longer than that. */
export function* findScriptResets(
  classifier: SqlClassifier,
  sql: Uint8Array,
  stepBytes: number,
): Generator<void, ScriptResets> {
  const commands: LocatedStatement[] = [];
  const steps = splitStatements(sql, stepBytes, MAX_TOKEN_BYTES);
  let [index, isComplete, step] = [-1, true, steps.next()];
  for (; !step.done; step = steps.next()) {
    for (const { keyword, start, end } of step.value) {
      index += 1;
      const mayHaveCode = keyword === 'do' || keyword === 'create';
      if (!mayHaveCode && !['set', 'reset', 'discard'].includes(keyword)) continue;
      if (end - start > stepBytes || commands.length === MAX_SETTING_COMMANDS) isComplete = false;
      else if (mayHaveCode) isComplete &&= !tokenizeSqlWithSpans(sql.subarray(start, end)).some(isCodeThatMayReset);
      else
        commands.push({
          statement: classifier.analyze(sql, start, end).classification.parsed.statements[0]!,
          index,
          end,
        });
      yield;
    }
    yield;
  }
  // No command can be added to a prepared statement, or to a DISCARD ALL.
  if (index === 0 && commands.length === 1) return { commands: [], isComplete: false };
  isComplete &&= step.value && commands.every(({ statement }) => statement.kind !== 'unknown');
  return { commands, isComplete };
}
