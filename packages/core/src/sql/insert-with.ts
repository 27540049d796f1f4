// Rewrites an INSERT to supply explicit values for generated columns, so that a replayed transaction keeps the sequence values that its client has already seen.

import { encodeUtf8, utf8Bound } from './utf8.ts';
import { type PlacedToken, placedTokensOf } from './evidence/tokens.ts';

/** A column that the server normally fills in, with the values that the new rows must get. */
export interface GivenColumn {
  readonly name: string;
  /** One value for each VALUES row, in order, consisting only of digits. */
  readonly values: readonly string[];
}

/** Rewrites `INSERT … VALUES` or `INSERT … DEFAULT VALUES` (in UTF-8) to use the given values instead of the column defaults. Values already in the statement are kept. Returns null if the statement has any other form. */
export function insertWith(sql: Uint8Array, columns: readonly GivenColumn[]): Uint8Array | null {
  const tokens = placedTokensOf(sql);
  const is = (at: number, text: string): boolean => {
    const token = tokens[at];
    return token !== undefined && token.text === text && (token.kind === 'word' || token.kind === 'mark');
  };
  if (!is(0, 'insert') || !is(1, 'into')) return null;
  let at = 3;
  while (is(at, '.')) at += 2;
  if (is(at, 'as')) at += 2;
  if (is(at, 'default') && is(at + 1, 'values')) {
    const [from, to] = [tokens[at] as PlacedToken, tokens[at + 1] as PlacedToken];
    const names = columns.map(({ name }) => quoted(name)).join(', ');
    const values = columns.map(each => literal(each.values[0])).join(', ');
    return spliced(sql, [{ start: from.start, end: to.end, text: `(${names}) OVERRIDING SYSTEM VALUE VALUES (${values})` }]);
  }
  const list = bracket(tokens, at);
  if (list === null || list.items.some(({ length }) => length !== 1)) return null;
  const names = list.items.map(([only]) => (only as PlacedToken).text);
  at = list.end + 1;
  const edits: Edit[] = [];
  if (is(at, 'overriding')) {
    if (!is(at + 1, 'system')) return null;
    at += 3;
  } else edits.push(behind(tokens[list.end], ' OVERRIDING SYSTEM VALUE'));
  if (!is(at, 'values')) return null;
  const added = columns.filter(({ name }) => !names.includes(name));
  if (added.length > 0) edits.push(before(tokens[list.end], added.map(({ name }) => `, ${quoted(name)}`).join('')));
  let row = 0;
  do {
    const group = bracket(tokens, at + 1);
    if (group === null || group.items.length !== names.length) return null;
    for (const { name, values } of columns) {
      const [only, ...others] = group.items[names.indexOf(name)] ?? [];
      if (only === undefined || others.length > 0 || only.kind !== 'word' || only.text !== 'default') continue;
      edits.push({ start: only.start, end: only.end, text: literal(values[row]) });
    }
    if (added.length > 0) edits.push(before(tokens[group.end], added.map(({ values }) => `, ${literal(values[row])}`).join('')));
    row += 1;
    at = group.end + 1;
  } while (is(at, ','));
  return columns.every(({ values }) => values.length === row) ? spliced(sql, edits) : null;
}

interface Edit {
  readonly start: number;
  readonly end: number;
  readonly text: string;
}

const before = (token: PlacedToken | undefined, text: string): Edit => ({ start: token?.start ?? 0, end: token?.start ?? 0, text });
const behind = (token: PlacedToken | undefined, text: string): Edit => ({ start: token?.end ?? 0, end: token?.end ?? 0, text });

/** Returns the comma-separated items of the parenthesized list that opens at this token, and the index of its closing parenthesis. Returns null if there is no such list. */
function bracket(
  tokens: readonly PlacedToken[],
  at: number,
): { readonly items: readonly (readonly PlacedToken[])[]; readonly end: number } | null {
  if (tokens[at]?.text !== '(') return null;
  const items: PlacedToken[][] = [[]];
  let depth = 0;
  for (let end = at + 1; end < tokens.length; end++) {
    const token = tokens[end] as PlacedToken;
    const mark = token.kind === 'mark' ? token.text : '';
    if (mark === ')' && depth === 0) return { items, end };
    if (mark === '(' || mark === '[') depth += 1;
    if (mark === ')' || mark === ']') depth -= 1;
    if (mark === ',' && depth === 0) items.push([]);
    else items.at(-1)?.push(token);
  }
  return null;
}

const quoted = (name: string): string => `"${name.replaceAll('"', '""')}"`;
const literal = (digits: string | undefined): string => (digits === undefined ? 'DEFAULT' : `'${digits}'`);

function spliced(sql: Uint8Array, edits: readonly Edit[]): Uint8Array {
  const parts: Uint8Array[] = [];
  let done = 0;
  for (const { start, end, text } of edits.toSorted((a, b) => a.start - b.start)) {
    const bytes = new Uint8Array(utf8Bound(text));
    parts.push(sql.subarray(done, start), bytes.subarray(0, encodeUtf8(text, bytes)));
    done = end;
  }
  parts.push(sql.subarray(done));
  const whole = new Uint8Array(parts.reduce((sum, { length }) => sum + length, 0));
  let at = 0;
  for (const part of parts) {
    whole.set(part, at);
    at += part.length;
  }
  return whole;
}
