// Splits a query string that mixes BEGIN, settings, savepoints and reads, as psqlODBC and many hand-written wrappers
// send it. Each part can then be routed as if it had arrived alone, so the transaction does not need the primary.
//
// Inside a transaction block, the statements of one string behave like separate queries, except that the first error
// skips the rest.
// Source: https://www.postgresql.org/docs/current/protocol-flow.html#PROTOCOL-FLOW-MULTI-STATEMENT

import type { ParsedQuery } from '../statement/parsed-query.ts';
import {
  getModesIfOnlySetTransaction,
  getSoleTransactionControl,
  isChained,
  isEndOfTransaction,
  isPlainRead,
} from './modes.ts';

/** Larger strings are not split, because each part is padded and costs a round trip. */
const MAX_STATEMENTS = 32;
const MAX_LENGTH = 64 * 1024;
/**
 * The server reads the whole string before it runs any of it. Without these characters, a statement that changes the
 * encoding or the meaning of backslashes cannot change how a later part is read.
 */
const SETTING_DEPENDENT_TEXT = /[^\t\n\r -~]|\\|u&'/i;

type StatementRole = 'begin' | 'modes' | 'setup' | 'deallocate' | 'read' | 'unresolved' | 'end';

/**
 * Returns the parts of `text`, or null if it must be sent whole. In each part, spaces replace the earlier text, so that
 * the position in an error refers to the client's string.
 *
 * @param query The classification of `text`.
 * @param isInTransaction False if no transaction is open. The string is then split only if it starts with BEGIN.
 */
export function splitTransactionQuery(
  text: string,
  query: ParsedQuery,
  isInTransaction: boolean,
  classify: (statement: string) => ParsedQuery,
): readonly string[] | null {
  const count = query.statements.length;
  if (count > MAX_STATEMENTS || text.length > MAX_LENGTH || SETTING_DEPENDENT_TEXT.test(text)) return null;
  // Hints and current_query() refer to the whole string.
  // No part may run if another has a syntax error.
  if (query.statements.some(({ type }) => type === 'unparsable' || type === 'too-long')) return null;
  if (query.functions.some(({ name }) => name === 'current_query')) return null;
  if (Object.values(query.hints).some(hint => hint !== null)) return null;
  if (query.statements.slice(0, -1).some(isChained)) return null;
  // A semicolon in a literal or a comment would yield more pieces than there are statements.
  let offset = 0;
  const pieces = text.split(';').flatMap(piece => {
    const index = offset;
    offset += piece.length + 1;
    return piece.trim() === '' ? [] : { piece, index };
  });
  if (pieces.length !== count) return null;

  const starts: number[] = [];
  let previous: StatementRole | null = null;
  for (const { piece, index } of pieces) {
    const role = getRole(classify(piece));
    const mustBegin = previous === null ? !isInTransaction : previous === 'end';
    if (role === null || (role === 'begin') !== mustBegin) return null;
    if (role !== previous || (role !== 'setup' && role !== 'read')) starts.push(index);
    previous = role;
  }
  return starts.length < 2 ? null : starts.map((start, i) => ' '.repeat(start) + text.slice(start, starts[i + 1]));
}

/** Returns null for a statement that needs the primary. Nothing is gained by splitting its string. */
function getRole(query: ParsedQuery): StatementRole | null {
  const [statement] = query.statements;
  if (statement === undefined) return null;
  if (getSoleTransactionControl(query)?.kind === 'begin') return 'begin';
  if (isEndOfTransaction(statement)) return 'end';
  if (getModesIfOnlySetTransaction(query) !== null) return 'modes';
  if (query.isTransactionSetup && !query.dependsOnTime) return 'setup';
  if (statement.kind === 'session' && statement.effect.kind === 'deallocate') return 'deallocate';
  if (statement.kind !== 'read' || query.dependsOnTime) return null;
  // The table may be new, and the router may know it by the time this part runs.
  const mayOnlyLackTable = query.unknownFunctions.length === 0 && !statement.facts.has('runs-user-code');
  if (query.unknownRelations.length > 0 && mayOnlyLackTable && !statement.facts.has('ignores-hint'))
    return 'unresolved';
  return isPlainRead(query) ? 'read' : null;
}
