// Splits the lines of an SQL script into statements and meta-commands, at the places where psql does
// (src/fe_utils/psqlscan.l). All text is in byte strings (see input.ts).

import { MAX_STATEMENT_BYTES, ScriptError } from './input.ts';

export interface ScriptItem {
  /** A meta-command begins with a backslash and ends with its line. */
  readonly kind: 'sql' | 'meta';
  readonly text: string;
}

const TOKEN =
  /--.*|\/\*|[eE]'|\$(?:[A-Za-z_\x80-\xff][\w\x80-\xff]*)?\$|[A-Za-z_\x80-\xff][\w$\x80-\xff]*|[^ \t\n\r\f\v]/g;
const ROUTINE_DEFINITION = /^create (?:or replace )?(?:function|procedure) /;
const LEADING_WORD_COUNT = 4;

export class StatementSplitter {
  /** The server's standard_conforming_strings. If it is off, a backslash is an escape in every string. */
  hasStandardStrings = true;
  #statement = '';
  /** The opening delimiter of the string or quoted name that the scan is in. */
  #openQuote: string | null = null;
  #commentDepth = 0;
  #parenthesisDepth = 0;
  /** The depth of BEGIN and CASE in a routine's BEGIN ATOMIC body, whose semicolons do not end the statement. */
  #blockDepth = 0;
  #leadingWords: string[] = [];
  #hasTokens = false;

  get isInStatement(): boolean {
    return this.#hasTokens || this.#commentDepth > 0;
  }

  /** Yields the items that end in this line. Throws ScriptError if a statement is too long. */
  *scanLine(line: string): Generator<ScriptItem> {
    let start = 0;
    for (let at = 0; at < line.length;) {
      if (this.#openQuote !== null) at = this.#skipQuoted(line, at, this.#openQuote);
      else if (this.#commentDepth > 0) at = this.#skipComment(line, at);
      else {
        const match = search(TOKEN, line, at);
        if (match === null) break;
        const [token] = match;
        at = match.index + token.length;
        if (token === '\\') {
          this.#append(`${line.slice(start, match.index)}\n`);
          yield { kind: 'meta', text: line.slice(match.index).replace(/\r?\n$/, '') };
          return;
        }
        if (token === ';' && this.#parenthesisDepth === 0 && this.#blockDepth === 0) {
          this.#append(line.slice(start, at));
          start = at;
          yield* this.finish();
        } else this.#onToken(token);
      }
    }
    this.#append(line.slice(start));
  }

  /** Returns the unfinished statement, if there is one, and starts a new one. */
  finish(): readonly ScriptItem[] {
    const items = this.isInStatement ? [{ kind: 'sql', text: this.#statement } as const] : [];
    this.#statement = '';
    this.#openQuote = null;
    this.#commentDepth = this.#parenthesisDepth = this.#blockDepth = 0;
    this.#leadingWords = [];
    this.#hasTokens = false;
    return items;
  }

  /** Comments and empty lines between statements are dropped. */
  #append(text: string): void {
    if (this.isInStatement) this.#statement += text;
    else this.#statement = '';
    if (this.#statement.length > MAX_STATEMENT_BYTES)
      throw new ScriptError(`a statement is longer than ${MAX_STATEMENT_BYTES} bytes`);
  }

  #onToken(token: string): void {
    if (token.startsWith('--')) return;
    if (token === '/*') {
      this.#commentDepth = 1;
      return;
    }
    this.#hasTokens = true;
    if (token === "'") this.#openQuote = this.hasStandardStrings ? "'" : "e'";
    else if (token === "e'" || token === "E'") this.#openQuote = "e'";
    else if (token === '"' || (token.startsWith('$') && token.length > 1)) this.#openQuote = token;
    else if (token === '(') this.#parenthesisDepth += 1;
    else if (token === ')') this.#parenthesisDepth = Math.max(0, this.#parenthesisDepth - 1);
    else if (/^[A-Za-z]/.test(token)) this.#onWord(token.toLowerCase());
  }

  #onWord(word: string): void {
    if (this.#leadingWords.length < LEADING_WORD_COUNT) this.#leadingWords.push(word);
    const opensBlock = word === 'begin' || (word === 'case' && this.#blockDepth > 0);
    const closesBlock = word === 'end' && this.#blockDepth > 0;
    if (!(opensBlock || closesBlock) || this.#parenthesisDepth > 0) return;
    if (ROUTINE_DEFINITION.test(`${this.#leadingWords.join(' ')} `)) this.#blockDepth += opensBlock ? 1 : -1;
  }

  /** Returns the position from which the scan continues. A doubled quote reads as two adjacent strings. */
  #skipQuoted(line: string, at: number, quote: string): number {
    if (quote === "e'") {
      const match = search(/\\.|''|'/gs, line, at);
      if (match?.[0] === "'") this.#openQuote = null;
      return match === null ? line.length : match.index + match[0].length;
    }
    const end = line.indexOf(quote, at);
    if (end === -1) return line.length;
    this.#openQuote = null;
    return end + quote.length;
  }

  #skipComment(line: string, at: number): number {
    const match = search(/\/\*|\*\//g, line, at);
    if (match === null) return line.length;
    this.#commentDepth += match[0] === '/*' ? 1 : -1;
    return match.index + 2;
  }
}

function search(pattern: RegExp, text: string, from: number): RegExpExecArray | null {
  pattern.lastIndex = from;
  return pattern.exec(text);
}
