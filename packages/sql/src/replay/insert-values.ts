// Rewrites an INSERT to supply explicit values for columns that are filled from a sequence. When the router replays a
// transaction after a failover, the rows then get the same values that the client has already seen.

import { type SqlTokenWithSpan, tokenizeSqlWithSpans } from '../syntax/tokenizer.ts';
import { encodeUtf8, maxUtf8Length } from '../syntax/utf8.ts';

/** A column that the server normally fills in, with the values that the new rows must get. */
export interface GeneratedColumnValues {
  readonly name: string;
  /** One value for each VALUES row, in order, consisting only of digits. */
  readonly values: readonly string[];
}

/**
 * Rewrites `INSERT … VALUES` or `INSERT … DEFAULT VALUES` (in UTF-8) to use the given values instead of the column
 * defaults. Values already in the statement are kept. Returns null if the statement has any other form.
 */
export function rewriteInsertWithGeneratedValues(
  sql: Uint8Array,
  columns: readonly GeneratedColumnValues[],
): Uint8Array | null {
  const tokens = tokenizeSqlWithSpans(sql);
  const isToken = (at: number, text: string): boolean => {
    const token = tokens[at];
    return token !== undefined && token.text === text && (token.kind === 'word' || token.kind === 'punctuation');
  };
  if (!isToken(0, 'insert') || !isToken(1, 'into')) return null;
  let at = 3;
  while (isToken(at, '.')) at += 2;
  if (isToken(at, 'as')) at += 2;
  if (isToken(at, 'default') && isToken(at + 1, 'values')) {
    const [from, to] = [tokens[at] as SqlTokenWithSpan, tokens[at + 1] as SqlTokenWithSpan];
    const names = columns.map(({ name }) => quoteIdentifier(name)).join(', ');
    const values = columns.map(column => formatValue(column.values[0])).join(', ');
    return applyEdits(sql, [
      { start: from.start, end: to.end, text: `(${names}) OVERRIDING SYSTEM VALUE VALUES (${values})` },
    ]);
  }
  const columnList = parseParenthesizedList(tokens, at);
  if (columnList === null || columnList.items.some(({ length }) => length !== 1)) return null;
  const names = columnList.items.map(([firstToken]) => (firstToken as SqlTokenWithSpan).text);
  at = columnList.end + 1;
  const edits: TextEdit[] = [];
  if (isToken(at, 'overriding')) {
    if (!isToken(at + 1, 'system')) return null;
    at += 3;
  } else edits.push(insertAfter(tokens[columnList.end], ' OVERRIDING SYSTEM VALUE'));
  if (!isToken(at, 'values')) return null;
  const addedColumns = columns.filter(({ name }) => !names.includes(name));
  if (addedColumns.length > 0)
    edits.push(
      insertBefore(tokens[columnList.end], addedColumns.map(({ name }) => `, ${quoteIdentifier(name)}`).join('')),
    );
  let rowIndex = 0;
  do {
    const valuesRow = parseParenthesizedList(tokens, at + 1);
    if (valuesRow === null || valuesRow.items.length !== names.length) return null;
    for (const { name, values } of columns) {
      const [firstToken, ...otherTokens] = valuesRow.items[names.indexOf(name)] ?? [];
      if (
        firstToken === undefined ||
        otherTokens.length > 0 ||
        firstToken.kind !== 'word' ||
        firstToken.text !== 'default'
      )
        continue;
      edits.push({ start: firstToken.start, end: firstToken.end, text: formatValue(values[rowIndex]) });
    }
    if (addedColumns.length > 0)
      edits.push(
        insertBefore(
          tokens[valuesRow.end],
          addedColumns.map(({ values }) => `, ${formatValue(values[rowIndex])}`).join(''),
        ),
      );
    rowIndex += 1;
    at = valuesRow.end + 1;
  } while (isToken(at, ','));
  return columns.every(({ values }) => values.length === rowIndex) ? applyEdits(sql, edits) : null;
}

interface TextEdit {
  readonly start: number;
  readonly end: number;
  readonly text: string;
}

const insertBefore = (token: SqlTokenWithSpan | undefined, text: string): TextEdit => ({
  start: token?.start ?? 0,
  end: token?.start ?? 0,
  text,
});
const insertAfter = (token: SqlTokenWithSpan | undefined, text: string): TextEdit => ({
  start: token?.end ?? 0,
  end: token?.end ?? 0,
  text,
});

/**
 * Returns the comma-separated items of the parenthesized list that opens at this token, and the index of its closing
 * parenthesis. Returns null if there is no such list.
 */
function parseParenthesizedList(
  tokens: readonly SqlTokenWithSpan[],
  at: number,
): { readonly items: readonly (readonly SqlTokenWithSpan[])[]; readonly end: number } | null {
  if (tokens[at]?.text !== '(') return null;
  const items: SqlTokenWithSpan[][] = [[]];
  let depth = 0;
  for (let end = at + 1; end < tokens.length; end++) {
    const token = tokens[end] as SqlTokenWithSpan;
    const punctuation = token.kind === 'punctuation' ? token.text : '';
    if (punctuation === ')' && depth === 0) return { items, end };
    if (punctuation === '(' || punctuation === '[') depth += 1;
    if (punctuation === ')' || punctuation === ']') depth -= 1;
    if (punctuation === ',' && depth === 0) items.push([]);
    else items.at(-1)?.push(token);
  }
  return null;
}

const quoteIdentifier = (name: string): string => `"${name.replaceAll('"', '""')}"`;
const formatValue = (digits: string | undefined): string => (digits === undefined ? 'DEFAULT' : `'${digits}'`);

function applyEdits(sql: Uint8Array, edits: readonly TextEdit[]): Uint8Array {
  const chunks: Uint8Array[] = [];
  let copiedUpTo = 0;
  for (const { start, end, text } of edits.toSorted((a, b) => a.start - b.start)) {
    const bytes = new Uint8Array(maxUtf8Length(text));
    chunks.push(sql.subarray(copiedUpTo, start), bytes.subarray(0, encodeUtf8(text, bytes)));
    copiedUpTo = end;
  }
  chunks.push(sql.subarray(copiedUpTo));
  const result = new Uint8Array(chunks.reduce((sum, { length }) => sum + length, 0));
  let at = 0;
  for (const chunk of chunks) {
    result.set(chunk, at);
    at += chunk.length;
  }
  return result;
}
