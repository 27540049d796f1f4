// Normalizes SQL into a fingerprint, the key of the statement cache. This runs for every query, so it is a single pass
// over the bytes that reuses its buffers.

import {
  BYTE_CLASS,
  BYTE_COLON,
  BYTE_DIGIT,
  BYTE_DOLLAR,
  BYTE_DOT,
  BYTE_DOUBLE_QUOTE,
  BYTE_OPERATOR,
  BYTE_SEMICOLON,
  BYTE_SINGLE_QUOTE,
  BYTE_SPACE,
  BYTE_WORD,
  getByteClass,
  IS_IDENTIFIER_BYTE,
  toLowerAscii,
} from '../syntax/byte-classes.ts';
import {
  findDollarTagEnd,
  findNumberEnd,
  findQuotedIdentifierEnd,
  findStringLiteralEnd,
  skipBlockComment,
  skipLineComment,
} from '../syntax/lexer.ts';
import { encodeUtf8, maxUtf8Length } from '../syntax/utf8.ts';
import { ListFoldingBuffer } from './list-folding.ts';

/** The longest text that is scanned, in bytes. A longer text goes to the primary unclassified, because scanning it would block the event loop for longer than the primary needs to run it. */
export const MAX_SCAN_BYTES = 262_144;

// The kind of the previous token, which determines spacing and list folding.
const AFTER_PUNCTUATION = 0;
const AFTER_TOKEN = 1;

// How literals are treated in the current statement.
const UNDECIDED = 0;
const STRIP = 1;
const KEEP = 2;
/** For EXPLAIN: keep the option values, but strip the literals of the explained statement. */
const KEEP_UNTIL_QUERY = 3;

const HYPHEN = 45;
const SLASH = 47;
const STAR = 42;
const NEWLINE = 10;
const BLANK = 32;
const OPEN_PAREN = 40;
const CLOSE_PAREN = 41;
const COMMA = 44;
const CLOSE_BRACKET = 93;
const HINT_PREFIX = 'understudy:';

/** Commands whose literals never affect routing. All others (SET, BEGIN, COPY, DDL and so on) keep their literals. */
const LITERAL_STRIPPING_COMMANDS = [
  'select',
  'insert',
  'update',
  'delete',
  'with',
  'values',
  'merge',
  'table',
  'execute',
  'call',
  'notify',
  'fetch',
  'move',
];
const CONSTANT_WORDS = ['null', 'true', 'false', 'default'];

/**
 * Converts SQL to its fingerprint: comments are removed, unquoted words are lowercased, spacing is normalized, each
 * literal is replaced by a placeholder of its kind, and constant lists (`IN (1, 2, 3)`, VALUES rows) are collapsed to
 * one element. The fingerprint is valid SQL and is what the parser receives, so texts with the same fingerprint always
 * get the same classification.
 *
 * Anything that affects classification is kept: literals outside queries and DML (SET, EXPLAIN options, COPY options,
 * transaction modes), the name and scope arguments of set_config(), the name argument of current_setting(), and leading
 * comments that start with `understudy:`.
 *
 * The scan accepts any bytes and takes linear time. It requires standard_conforming_strings to be on, and an encoding
 * whose multibyte characters contain no ASCII bytes. That holds for all server encodings (UTF-8, EUC, LATIN) but not
 * for the client-only SJIS, BIG5, GBK, UHC, GB18030 and JOHAB.
 *
 * One instance is reused for all texts: the result of {@link scan} stays in `bytes`, `length` and `hash` until the next
 * call.
 */
export class Fingerprinter extends ListFoldingBuffer {
  #source: Uint8Array = new Uint8Array(0);
  #encoded: Uint8Array = new Uint8Array(1024);
  #position = 0;
  #end = 0;
  #previousToken = AFTER_PUNCTUATION;
  #literalMode = UNDECIDED;
  /** True after a U&"…" identifier. Its Unicode escapes are not decoded here, so it could spell set_config or current_setting, whose arguments affect classification. All later literals are therefore kept. */
  #keepAll = false;
  #beforeFirstToken = true;
  #depth = 0;
  /** The parenthesis depth of the set_config() or current_setting() call being scanned, or 0 outside such a call. */
  #configDepth = 0;
  #configArgument = 0;
  #expectsConfigCall = false;

  /** Scans `source[start..end)`. */
  scan(source: Uint8Array, start: number = 0, end: number = source.length): void {
    this.#reset(source, start, end);
    if (end - start > MAX_SCAN_BYTES) this.tooLong = true;
    while (this.#position < this.#end && !this.tooLong) this.#scanToken();
    this.foldList();
    while (this.length > 0 && this.bytes[this.length - 1] === 59) this.length--;
    this.finish();
  }

  /** Scans the UTF-8 encoding of a string. */
  scanText(sql: string): void {
    if (sql.length > MAX_SCAN_BYTES) {
      this.#reset(this.#encoded, 0, 0);
      this.tooLong = true;
      return;
    }
    const bound = maxUtf8Length(sql);
    if (this.#encoded.length < bound) this.#encoded = new Uint8Array(bound);
    this.scan(this.#encoded, 0, encodeUtf8(sql, this.#encoded));
  }

  #reset(source: Uint8Array, start: number, end: number): void {
    this.clear();
    this.#source = source;
    this.#position = start;
    this.#end = end;
    this.#previousToken = AFTER_PUNCTUATION;
    this.#keepAll = false;
    this.#beforeFirstToken = true;
    this.#beginStatement();
  }

  #beginStatement(): void {
    this.#literalMode = this.#keepAll ? KEEP : UNDECIDED;
    this.#depth = 0;
    this.endLists();
    this.#configDepth = 0;
    this.#expectsConfigCall = false;
  }

  #scanToken(): void {
    const byte = this.#source[this.#position] as number;
    switch (BYTE_CLASS[byte]) {
      case BYTE_SPACE:
        return this.#skipWhitespace();
      case BYTE_WORD:
        return this.#scanWord(byte);
      case BYTE_DIGIT:
        return this.#writeConstant(findNumberEnd(this.#source, this.#position, this.#end), NUMBER);
      case BYTE_SINGLE_QUOTE:
        return this.#writeConstant(findStringLiteralEnd(this.#source, this.#position, this.#end, false), STRING);
      case BYTE_DOUBLE_QUOTE:
        return this.#scanQuotedIdentifier(this.#position);
      case BYTE_OPERATOR:
        return this.#scanOperatorOrComment(byte);
      case BYTE_DOLLAR:
        return this.#scanDollar();
      case BYTE_DOT:
        if (getByteClass(this.#byteAt(1)) === BYTE_DIGIT)
          return this.#writeConstant(findNumberEnd(this.#source, this.#position, this.#end), NUMBER);
        return this.#scanPunctuation(byte);
      case BYTE_COLON:
        return this.#scanColon();
      case BYTE_SEMICOLON:
        this.foldList();
        this.push(byte);
        this.#position++;
        this.#beforeFirstToken = false;
        this.#previousToken = AFTER_PUNCTUATION;
        return this.#beginStatement();
      default:
        return this.#scanPunctuation(byte);
    }
  }

  /** Skips whitespace in a loop of its own for speed, because some applications send thousands of whitespace characters. */
  #skipWhitespace(): void {
    const source = this.#source;
    const end = this.#end;
    let at = this.#position + 1;
    while (at < end && BYTE_CLASS[source[at] as number] === BYTE_SPACE) at++;
    this.#position = at;
  }

  #byteAt(offset: number): number | undefined {
    return this.#position + offset < this.#end ? this.#source[this.#position + offset] : undefined;
  }

  /** Scans an unquoted word, or a prefixed literal or identifier: E'', B'', X'', N'', U&'' or U&"". */
  #scanWord(first: number): void {
    const next = this.#byteAt(1);
    if (next === 39 && isStringPrefix(first)) return this.#scanPrefixedString(toLowerAscii(first));
    if (next === 38 && toLowerAscii(first) === 117) {
      const quote = this.#byteAt(2);
      if (quote === 39) return this.#scanUnicodeString();
      if (quote === 34) {
        this.#keepAll = true;
        this.#literalMode = KEEP;
        return this.#scanQuotedIdentifier(this.#position + 2);
      }
    }
    this.#writeSeparator();
    const from = this.length;
    this.#copyWord();
    this.#afterWord(from);
  }

  /** Copies an unquoted word in lower case. Most of a statement consists of words, so the loops here avoid function calls. */
  #copyWord(): void {
    const source = this.#source;
    const end = this.#end;
    const start = this.#position;
    let at = start + 1;
    while (at < end && IS_IDENTIFIER_BYTE[source[at] as number] === 1) at++;
    if (!this.reserve(at - start)) return;
    const bytes = this.bytes;
    let to = this.length;
    for (let i = start; i < at; i++) {
      const byte = source[i] as number;
      bytes[to++] = byte >= 65 && byte <= 90 ? byte + 32 : byte;
    }
    this.length = to;
    this.#position = at;
  }

  #afterWord(from: number): void {
    const length = this.length - from;
    this.#beforeFirstToken = false;
    this.#previousToken = AFTER_TOKEN;
    if (this.#literalMode === UNDECIDED)
      this.#literalMode = this.isOneOf(LITERAL_STRIPPING_COMMANDS, from)
        ? STRIP
        : this.isWord('explain', from)
          ? KEEP_UNTIL_QUERY
          : KEEP;
    else if (this.#literalMode === KEEP_UNTIL_QUERY && this.isOneOf(LITERAL_STRIPPING_COMMANDS, from))
      this.#literalMode = STRIP;
    if (length <= 7 && this.#literalMode === STRIP && this.isOneOf(CONSTANT_WORDS, from))
      return this.#afterConstant(from);
    if (this.isWord('set_config', from) || this.isWord('current_setting', from)) this.#enterConfig();
    else this.#expectsConfigCall = false;
    if (this.isWord('uescape', from)) this.#copyUescape();
    this.endLists();
  }

  /** Keeps the literal in `UESCAPE '!'`, which determines how the preceding identifier or string is decoded. */
  #copyUescape(): void {
    let at = this.#position;
    while (at < this.#end && getByteClass(this.#source[at]) === BYTE_SPACE) at++;
    if (at >= this.#end || this.#source[at] !== 39) return;
    this.push(BLANK);
    const end = findStringLiteralEnd(this.#source, at, this.#end, false);
    this.copy(this.#source, at, Math.min(end, this.#end));
    this.#position = end;
  }

  #enterConfig(): void {
    // This set_config() or current_setting() call is nested in another one. Keep all literals instead of tracking both argument lists.
    if (this.#configDepth > 0) this.#literalMode = KEEP;
    this.#expectsConfigCall = true;
  }

  #scanPrefixedString(prefix: number): void {
    const end = findStringLiteralEnd(this.#source, this.#position + 1, this.#end, prefix === 101);
    this.#writeConstant(end, prefix === 98 ? BITS : prefix === 120 ? HEX : STRING);
  }

  #scanUnicodeString(): void {
    this.#writeConstant(findStringLiteralEnd(this.#source, this.#position + 2, this.#end, false), UNICODE_STRING);
  }

  #scanQuotedIdentifier(quoteAt: number): void {
    const end = findQuotedIdentifierEnd(this.#source, quoteAt, this.#end);
    this.#writeSeparator();
    const from = this.length;
    this.copy(this.#source, this.#position, Math.min(end, this.#end));
    this.#position = end;
    this.#afterOtherToken(AFTER_TOKEN);
    if (this.isWord('"set_config"', from) || this.isWord('"current_setting"', from)) this.#enterConfig();
  }

  /**
   * Writes the literal that ends at `end`, or its placeholder. An `end` past the text means that the literal is
   * unterminated; a lone quote is then written so that the parser rejects the fingerprint.
   */
  #writeConstant(end: number, replacement: Uint8Array): void {
    this.#beforeFirstToken = false;
    this.#writeSeparator();
    const from = this.length;
    if (end > this.#end) {
      this.push(39);
      this.#position = this.#end;
      this.#previousToken = AFTER_TOKEN;
      return;
    }
    const keep = this.#literalMode !== STRIP || (this.#configDepth > 0 && this.#configArgument !== 1);
    if (keep) this.copy(this.#source, this.#position, Math.min(end, this.#end));
    else for (let i = 0; i < replacement.length; i++) this.push(replacement[i] as number);
    this.#position = end;
    if (keep) this.#afterOtherToken(AFTER_TOKEN);
    else this.#afterConstant(from);
  }

  #afterConstant(from: number): void {
    this.#previousToken = AFTER_TOKEN;
    this.#expectsConfigCall = false;
    this.addConstant(from, this.#configDepth === 0);
  }

  #scanPunctuation(byte: number): void {
    this.#position++;
    this.#beforeFirstToken = false;
    switch (byte) {
      case OPEN_PAREN:
        return this.#openParen();
      case CLOSE_PAREN:
        return this.#closeParen();
      case COMMA:
        return this.#writeComma();
      default:
        if (byte === CLOSE_BRACKET) this.foldList();
        this.push(byte);
        this.#afterOtherToken(AFTER_PUNCTUATION);
    }
  }

  #openParen(): void {
    this.#depth++;
    this.openList(this.#literalMode === STRIP);
    this.#previousToken = AFTER_PUNCTUATION;
    if (!this.#expectsConfigCall) return;
    this.#expectsConfigCall = false;
    this.#configDepth = this.#depth;
    this.#configArgument = 0;
  }

  #closeParen(): void {
    this.closeList();
    if (this.#depth === this.#configDepth) this.#configDepth = 0;
    if (this.#depth > 0) this.#depth--;
    this.#previousToken = AFTER_PUNCTUATION;
    this.#expectsConfigCall = false;
  }

  #writeComma(): void {
    this.nextElement();
    this.#previousToken = AFTER_PUNCTUATION;
    this.#expectsConfigCall = false;
    if (this.#depth === this.#configDepth) this.#configArgument++;
  }

  #scanColon(): void {
    const next = this.#byteAt(1);
    this.#writeSeparator();
    this.push(58);
    this.#position++;
    if (next === 58 || next === 61) {
      this.push(next);
      this.#position++;
    }
    this.#afterOtherToken(AFTER_TOKEN);
  }

  #scanOperatorOrComment(byte: number): void {
    const next = this.#byteAt(1);
    if (byte === HYPHEN && next === HYPHEN)
      return this.#scanComment(skipLineComment(this.#source, this.#position, this.#end));
    if (byte === SLASH && next === STAR)
      return this.#scanComment(skipBlockComment(this.#source, this.#position, this.#end));
    if (this.#isSign(byte, next)) {
      this.#position++;
      return;
    }
    this.#writeSeparator();
    do {
      this.push(this.#source[this.#position++] as number);
    } while (
      this.#position < this.#end &&
      getByteClass(this.#source[this.#position]) === BYTE_OPERATOR &&
      !this.#commentStarts()
    );
    this.#afterOtherToken(AFTER_TOKEN);
  }

  /** Returns true for the sign of a number in a list, which is treated as part of the constant. */
  #isSign(byte: number, next: number | undefined): boolean {
    if (
      (byte !== HYPHEN && byte !== 43) ||
      getByteClass(next) !== BYTE_DIGIT ||
      this.#literalMode !== STRIP ||
      this.length === 0
    )
      return false;
    const last = this.bytes[this.length - 1];
    return this.#previousToken === AFTER_PUNCTUATION && (last === OPEN_PAREN || last === COMMA);
  }

  #commentStarts(): boolean {
    const byte = this.#source[this.#position];
    const next = this.#byteAt(1);
    return (byte === HYPHEN && next === HYPHEN) || (byte === SLASH && next === STAR);
  }

  #scanComment(end: number): void {
    if (end > this.#end) {
      // The server rejects an unterminated comment, so the parser must reject the fingerprint too.
      this.#writeSeparator();
      this.push(SLASH);
      this.push(STAR);
      this.#position = this.#end;
      return;
    }
    if (this.#beforeFirstToken && this.#isHint()) {
      this.copy(this.#source, this.#position, Math.min(end, this.#end));
      if (this.#source[this.#position] === HYPHEN) this.push(NEWLINE);
    }
    this.#position = end;
  }

  #isHint(): boolean {
    let at = this.#position + 2;
    while (at < this.#end && getByteClass(this.#source[at]) === BYTE_SPACE) at++;
    for (let i = 0; i < HINT_PREFIX.length; i++) {
      if (at + i >= this.#end || toLowerAscii(this.#source[at + i] as number) !== HINT_PREFIX.charCodeAt(i))
        return false;
    }
    return true;
  }

  #scanDollar(): void {
    if (getByteClass(this.#byteAt(1)) === BYTE_DIGIT) {
      let end = this.#position + 1;
      while (end < this.#end && getByteClass(this.#source[end]) === BYTE_DIGIT) end++;
      return this.#writeConstant(end, PARAMETER);
    }
    const tag = findDollarTagEnd(this.#source, this.#position, this.#end);
    if (tag < 0) return this.#scanPunctuation(this.#source[this.#position] as number);
    this.#writeConstant(findStringLiteralEnd(this.#source, this.#position, this.#end, false), STRING);
  }

  /** Updates the state after a token other than a constant, comma or parenthesis. */
  #afterOtherToken(after: number): void {
    this.#beforeFirstToken = false;
    this.#previousToken = after;
    this.endLists();
    this.#expectsConfigCall = false;
  }

  /** Writes a space between words, literals and operators, but not after punctuation. */
  #writeSeparator(): void {
    if (this.#previousToken === AFTER_TOKEN) this.push(BLANK);
  }
}

const ascii = (text: string): Uint8Array => Uint8Array.from(text, char => char.charCodeAt(0));
const NUMBER = ascii('1');
const STRING = ascii("''");
const BITS = ascii("b''");
const HEX = ascii("x''");
const UNICODE_STRING = ascii("u&''");
const PARAMETER = ascii('$1');

/** Returns true for e, b, x or n in either case. */
function isStringPrefix(byte: number): boolean {
  const letter = toLowerAscii(byte);
  return letter === 101 || letter === 98 || letter === 120 || letter === 110;
}

/**
 * Returns the fingerprint of one text as a string, or null if the text is too long. It allocates a new scanner, so it
 * suits tools and tests but not the hot path.
 */
export function fingerprintSql(sql: string | Uint8Array): string | null {
  const fingerprinter = new Fingerprinter();
  if (typeof sql === 'string') fingerprinter.scanText(sql);
  else fingerprinter.scan(sql);
  return fingerprinter.tooLong ? null : fingerprinter.text();
}
