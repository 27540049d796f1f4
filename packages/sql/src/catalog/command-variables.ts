// Finds the PL/pgSQL variables in which a function builds commands of its own, as in `q := 'SELECT …'; q := q || …`.

import { type SqlToken, tokenizeSql } from '../syntax/tokenizer.ts';

/** Variables that follow one of these words get their values from a query or an array. */
const WORDS_BEFORE_TARGETS: ReadonlySet<string> = new Set(['into', 'strict', 'for', 'foreach']);
const WORDS_BEFORE_STATEMENT: ReadonlySet<string> = new Set(['declare', 'begin', 'then', 'else', 'loop', ';']);

/** The result of these functions starts like their first argument. */
const STRING_BUILDERS: ReadonlySet<string> = new Set(['format', 'concat']);
/** The tokenizer leaves the escapes of an E'' string in its text. */
const LEADING_PADDING = /^(?:[\s(]|\\[nrt])+/;

/** Returns the token that gives the expression at `at` the start of its value. */
export function findLeadingOperand(tokens: readonly SqlToken[], at: number): SqlToken | undefined {
  const word = (offset: number): string =>
    tokens[at + offset]?.kind === 'string' ? '' : (tokens[at + offset]?.text ?? '');
  for (;;)
    if (word(0) === '(') at += 1;
    else if (word(0) === 'pg_catalog' && word(1) === '.') at += 2;
    else if (STRING_BUILDERS.has(word(0)) && word(1) === '(') at += 2;
    else return tokens[at];
}

/** Returns true if the token is a string literal that has the first word of a command. */
export const startsCommand = (token: SqlToken | undefined, tokenize: (sql: string) => readonly SqlToken[]): boolean =>
  token?.kind === 'string' && tokenize(token.text.replace(LEADING_PADDING, ''))[0]?.kind === 'word';

/** Returns the local variables whose every value starts with a word from a string literal. */
export function findCommandVariables(tokens: readonly SqlToken[]): ReadonlySet<string> {
  const word = (at: number): string => (tokens[at]?.kind === 'string' ? '' : (tokens[at]?.text ?? ''));
  const [declared, foreign] = [new Set<string>(), new Set<string>()];
  const assign = (name: string, at: number): void => {
    const first = findLeadingOperand(tokens, at);
    const isOwn = first?.kind === 'string' ? startsCommand(first, tokenizeSql) : first?.text === name;
    if (!isOwn) foreign.add(name);
  };
  let isDeclaring = false;
  /** The variable of a declaration whose initial value may still follow. */
  let declaring: string | null = null;
  for (let at = 0; at < tokens.length; at++) {
    const text = word(at);
    if (text === 'declare' || text === 'begin') isDeclaring = text === 'declare';
    else if (WORDS_BEFORE_TARGETS.has(text)) {
      foreign.add(word(at + 1));
      for (let next = at + 2; word(next) === ','; next += 2) foreign.add(word(next + 1));
      // `q ALIAS FOR $1` names an argument.
      if (declaring !== null) foreign.add(declaring);
    } else if (isDeclaring && WORDS_BEFORE_STATEMENT.has(word(at - 1))) declared.add((declaring = text));
    else if (declaring !== null && ['=', 'default', ';'].includes(text)) {
      if (text !== ';') assign(declaring, at + 1);
      declaring = null;
    } else if (WORDS_BEFORE_STATEMENT.has(word(at - 1))) {
      const operatorAt = word(at + 1) === ':' ? at + 2 : at + 1;
      if (word(operatorAt) === '=') assign(text, operatorAt + 1);
    }
  }
  return declared.difference(foreign);
}
