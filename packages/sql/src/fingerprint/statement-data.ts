// The data that the router needs from a statement, but that does not affect how the statement is routed: the name of a
// savepoint, a cursor or a deallocated statement, and the value of a SET. ORMs generate new ones all the time, so the
// fingerprint has a placeholder instead, and the data is put into a copy of the cached classification.

import type { ParsedQuery, SessionEffect, Statement } from '../statement/parsed-query.ts';
import { decodeUtf8 } from '../syntax/utf8.ts';

/** PostgreSQL truncates a longer name (NAMEDATALEN - 1), which is left to the parser. */
const MAX_NAME_BYTES = 63;
const QUOTED_NAME = /^"[^"\ufffd]+"$/;
/** A word without a digit or underscore may be a keyword of the command. Few reserved words have an underscore. */
const GENERATED_WORD = /^(?!current_|session_user$|system_user$)(?=.*[\d_])[\w$]+$/i;

/** Returns the name that the identifier `source[start..end)` stands for, or null if it must stay in the fingerprint. */
export function toName(source: Uint8Array, start: number, end: number): string | null {
  if (end - start > MAX_NAME_BYTES) return null;
  const text = decodeUtf8(source, start, end);
  return QUOTED_NAME.test(text) ? text.slice(1, -1) : GENERATED_WORD.test(text) ? text.toLowerCase() : null;
}

/** Returns a plain string or a small integer in the form of `SessionEffect.value`, and null for other constants. */
export function toSettingValue(source: Uint8Array, start: number, end: number): string | null {
  const text = decodeUtf8(source, start, end);
  // A string that spans lines may consist of several parts.
  if (text.startsWith("'")) return /[\n\r]/.test(text) ? null : text;
  return /^(?:0|[1-9]\d{0,8})$/.test(text) ? `'${text}'` : null;
}

/** The fields of `Fingerprinter` that distinguish the texts with one fingerprint. */
export interface StatementData {
  readonly data: readonly (string | undefined)[];
  readonly order: readonly number[] | null;
}

/** Returns the classification of a text, given that of its fingerprint. */
export function bindStatementData(template: ParsedQuery, { data, order }: StatementData): ParsedQuery {
  const statements = template.statements.map((statement, i) => bindStatement(statement, data[i]));
  const effectsByStatement = template.effectsByStatement.map((effects, i) => {
    const [before, after] = [template.statements[i], statements[i]];
    if (before?.kind !== 'session' || after?.kind !== 'session') return effects;
    return effects.map(effect => (effect === before.effect ? after.effect : effect));
  });
  if (order !== null && template.statements[0]?.kind !== 'unknown') {
    // The order ends at a statement that contains semicolons.
    const orderedCount = order.reduce((most, index) => Math.max(most, index + 1), 0);
    const unfold = <T>(items: readonly T[]): T[] =>
      order.map(index => items[index] as T).concat(items.slice(orderedCount));
    const unfolded = unfold(effectsByStatement);
    return { ...template, statements: unfold(statements), effects: unfolded.flat(), effectsByStatement: unfolded };
  }
  const effects = effectsByStatement.length === 1 ? effectsByStatement[0]! : effectsByStatement.flat();
  return { ...template, template, statements, effects, effectsByStatement };
}

function bindStatement(statement: Statement, text: string | undefined): Statement {
  if (text === undefined) return statement;
  if (statement.kind === 'session') return { ...statement, effect: bindEffect(statement.effect, text) };
  if (statement.kind !== 'transaction' || !('name' in statement.control)) return statement;
  return { ...statement, control: { ...statement.control, name: text } };
}

function bindEffect(effect: SessionEffect, text: string): SessionEffect {
  if (effect.kind === 'set') return { ...effect, value: text + effect.value?.slice("''".length) };
  return 'name' in effect ? { ...effect, name: text } : effect;
}
