// Splits a text in the syntax of pg_hba.conf or pg_ident.conf into lines and fields, as tokenize_auth_file in
// src/backend/libpq/hba.c does.

export interface HbaLine {
  /** The number of the first physical line. */
  readonly line: number;
  /** The fields, with their quotes. A quote without its partner is a field of its own. */
  readonly fields: readonly string[];
}

/** Says why a line is refused, as a clause. */
export class RuleError extends Error {}

/** A comment, a field (white space may follow a comma), or a quote without its partner. */
const TOKEN = /#.*|(?:"[^"]*"|,\s*|[^\s",#])+|"/g;
const LIST_ENTRY = /(?:"[^"]*"|[^,\s])+/g;

/** Returns the lines that have fields. A backslash at the end of a line continues it, also in a comment. */
export function splitHbaLines(text: string): readonly HbaLine[] {
  let next = 1;
  return text.split(/(?<!\\\r?)\n/).flatMap(joined => {
    const parts = joined.replace(/\r$/, '').split(/\\\r?\n/);
    const line = next;
    next += parts.length;
    const fields = (parts.join('').match(TOKEN) ?? []).filter(field => !field.startsWith('#'));
    return fields.length === 0 ? [] : [{ line, fields }];
  });
}

export const splitList = (field: string): readonly string[] => field.match(LIST_ENTRY) ?? [];

/** Removes the quotes. Between quotes, two quotes stand for one. */
export const unquote = (text: string): string =>
  text.replace(/"((?:[^"]|"")*)"/g, (_, inner: string) => inner.replaceAll('""', '"'));
