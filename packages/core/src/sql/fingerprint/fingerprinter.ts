// Normalizes SQL into a fingerprint, the key of the statement cache. Fingerprinting runs for every query, so it makes a
// single pass over the bytes and reuses its buffers.

import {
  BYTE_CLASS_COLON,
  BYTE_CLASS_DIGIT,
  BYTE_CLASS_DOLLAR,
  BYTE_CLASS_DOT,
  BYTE_CLASS_DOUBLE_QUOTE,
  BYTE_CLASS_IDENTIFIER,
  BYTE_CLASS_OPERATOR,
  BYTE_CLASS_SEMICOLON,
  BYTE_CLASS_SINGLE_QUOTE,
  BYTE_CLASS_TABLE,
  BYTE_CLASS_WHITESPACE,
  getByteClass,
  IDENTIFIER_BYTE_TABLE,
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
import { ConstantListSquasher } from './list-folding.ts';

/**
 * The longest text that is scanned, in bytes. A longer text goes to the primary unclassified, because the scan would
 * block the event loop for longer than the primary needs to run the query.
 */
export const MAX_SCAN_BYTES = 262_144;

// The kind of the previous token, which determines spacing and whether a `+` or `-` is the sign of a number.
const AFTER_PUNCTUATION = 0;
const AFTER_NON_PUNCTUATION = 1;

// How literals are treated in the current statement.
const LITERALS_UNDECIDED = 0;
const STRIP_LITERALS = 1;
const KEEP_LITERALS = 2;
/** For EXPLAIN: keep the option values, but strip the literals of the explained statement. */
const KEEP_LITERALS_UNTIL_QUERY = 3;

const HYPHEN = 45;
const SLASH = 47;
const STAR = 42;
const NEWLINE = 10;
const SPACE = 32;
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
 * one element. The fingerprint is valid SQL, and the parser receives the fingerprint rather than the original text.
 * Texts with the same fingerprint therefore always get the same classification.
 *
 * Anything that affects classification is kept:
 *
 * - literals outside queries and DML (SET, EXPLAIN options, COPY options, transaction modes);
 * - the name and scope arguments of set_config(), and the name argument of current_setting();
 * - leading comments that start with `understudy:`.
 *
 * The scan accepts any bytes and takes linear time. It requires standard_conforming_strings to be on, and an encoding
 * whose multibyte characters contain no ASCII bytes. All server encodings (UTF-8, EUC, LATIN) qualify, but the
 * client-only SJIS, BIG5, GBK, UHC, GB18030 and JOHAB do not.
 *
 * One instance is reused for all texts: the result of {@link scan} stays in `bytes`, `length` and `hash` until the next
 * call.
 */
export class Fingerprinter extends ConstantListSquasher {
  #source: Uint8Array = new Uint8Array(0);
  #utf8Buffer: Uint8Array = new Uint8Array(1024);
  #position = 0;
  #end = 0;
  #previousTokenKind = AFTER_PUNCTUATION;
  #literalMode = LITERALS_UNDECIDED;
  /**
   * True after a U&"…" identifier. The scanner does not decode Unicode escapes, so the identifier could spell
   * set_config or current_setting. The arguments of those functions affect classification, so all later literals are
   * kept.
   */
  #keepAllLiterals = false;
  #beforeFirstToken = true;
  #parenDepth = 0;
  /** The parenthesis depth of the set_config() or current_setting() call being scanned, or 0 outside such a call. */
  #settingCallDepth = 0;
  #settingCallArgumentIndex = 0;
  #expectsSettingCallParen = false;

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
      this.#reset(this.#utf8Buffer, 0, 0);
      this.tooLong = true;
      return;
    }
    const maxLength = maxUtf8Length(sql);
    if (this.#utf8Buffer.length < maxLength) this.#utf8Buffer = new Uint8Array(maxLength);
    this.scan(this.#utf8Buffer, 0, encodeUtf8(sql, this.#utf8Buffer));
  }

  #reset(source: Uint8Array, start: number, end: number): void {
    this.clear();
    this.#source = source;
    this.#position = start;
    this.#end = end;
    this.#previousTokenKind = AFTER_PUNCTUATION;
    this.#keepAllLiterals = false;
    this.#beforeFirstToken = true;
    this.#beginStatement();
  }

  #beginStatement(): void {
    this.#literalMode = this.#keepAllLiterals ? KEEP_LITERALS : LITERALS_UNDECIDED;
    this.#parenDepth = 0;
    this.resetListState();
    this.#settingCallDepth = 0;
    this.#expectsSettingCallParen = false;
  }

  #scanToken(): void {
    const byte = this.#source[this.#position] as number;
    switch (BYTE_CLASS_TABLE[byte]) {
      case BYTE_CLASS_WHITESPACE:
        return this.#skipWhitespace();
      case BYTE_CLASS_IDENTIFIER:
        return this.#scanWord(byte);
      case BYTE_CLASS_DIGIT:
        return this.#writeConstant(findNumberEnd(this.#source, this.#position, this.#end), NUMBER_PLACEHOLDER);
      case BYTE_CLASS_SINGLE_QUOTE:
        return this.#writeConstant(
          findStringLiteralEnd(this.#source, this.#position, this.#end, false),
          STRING_PLACEHOLDER,
        );
      case BYTE_CLASS_DOUBLE_QUOTE:
        return this.#scanQuotedIdentifier(this.#position);
      case BYTE_CLASS_OPERATOR:
        return this.#scanOperatorOrComment(byte);
      case BYTE_CLASS_DOLLAR:
        return this.#scanDollar();
      case BYTE_CLASS_DOT:
        if (getByteClass(this.#byteAt(1)) === BYTE_CLASS_DIGIT)
          return this.#writeConstant(findNumberEnd(this.#source, this.#position, this.#end), NUMBER_PLACEHOLDER);
        return this.#scanPunctuation(byte);
      case BYTE_CLASS_COLON:
        return this.#scanColon();
      case BYTE_CLASS_SEMICOLON:
        this.foldList();
        this.push(byte);
        this.#position++;
        this.#beforeFirstToken = false;
        this.#previousTokenKind = AFTER_PUNCTUATION;
        return this.#beginStatement();
      default:
        return this.#scanPunctuation(byte);
    }
  }

  /**
   * Skips a run of whitespace. This is a separate loop for speed, because some applications send thousands of
   * whitespace characters.
   */
  #skipWhitespace(): void {
    const source = this.#source;
    const end = this.#end;
    let at = this.#position + 1;
    while (at < end && BYTE_CLASS_TABLE[source[at] as number] === BYTE_CLASS_WHITESPACE) at++;
    this.#position = at;
  }

  #byteAt(offset: number): number | undefined {
    return this.#position + offset < this.#end ? this.#source[this.#position + offset] : undefined;
  }

  /** Scans an unquoted word, or a prefixed literal or identifier: E'', B'', X'', N'', U&'' or U&"". */
  #scanWord(firstByte: number): void {
    const next = this.#byteAt(1);
    if (next === 39 && isStringPrefix(firstByte)) return this.#scanPrefixedString(toLowerAscii(firstByte));
    if (next === 38 && toLowerAscii(firstByte) === 117) {
      const quote = this.#byteAt(2);
      if (quote === 39) return this.#scanUnicodeString();
      if (quote === 34) {
        this.#keepAllLiterals = true;
        this.#literalMode = KEEP_LITERALS;
        return this.#scanQuotedIdentifier(this.#position + 2);
      }
    }
    this.#writeSeparator();
    const from = this.length;
    this.#copyWord();
    this.#afterWord(from);
  }

  /**
   * Copies an unquoted word in lower case. Most of a statement consists of words, so the loops here avoid function
   * calls.
   */
  #copyWord(): void {
    const source = this.#source;
    const end = this.#end;
    const start = this.#position;
    let at = start + 1;
    while (at < end && IDENTIFIER_BYTE_TABLE[source[at] as number] === 1) at++;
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
    this.#previousTokenKind = AFTER_NON_PUNCTUATION;
    if (this.#literalMode === LITERALS_UNDECIDED)
      this.#literalMode = this.tailEqualsOneOf(LITERAL_STRIPPING_COMMANDS, from)
        ? STRIP_LITERALS
        : this.tailEquals('explain', from)
          ? KEEP_LITERALS_UNTIL_QUERY
          : KEEP_LITERALS;
    else if (this.#literalMode === KEEP_LITERALS_UNTIL_QUERY && this.tailEqualsOneOf(LITERAL_STRIPPING_COMMANDS, from))
      this.#literalMode = STRIP_LITERALS;
    if (length <= 7 && this.#literalMode === STRIP_LITERALS && this.tailEqualsOneOf(CONSTANT_WORDS, from))
      return this.#afterConstant(from);
    if (this.tailEquals('set_config', from) || this.tailEquals('current_setting', from)) this.#beginSettingCall();
    else this.#expectsSettingCallParen = false;
    if (this.tailEquals('uescape', from)) this.#copyUescape();
    this.resetListState();
  }

  /** Keeps the literal in `UESCAPE '!'`, which determines how the preceding identifier or string is decoded. */
  #copyUescape(): void {
    let at = this.#position;
    while (at < this.#end && getByteClass(this.#source[at]) === BYTE_CLASS_WHITESPACE) at++;
    if (at >= this.#end || this.#source[at] !== 39) return;
    this.push(SPACE);
    const end = findStringLiteralEnd(this.#source, at, this.#end, false);
    this.copy(this.#source, at, Math.min(end, this.#end));
    this.#position = end;
  }

  #beginSettingCall(): void {
    // This set_config() or current_setting() call is nested in another one. Keep all literals instead of tracking both
    // argument lists.
    if (this.#settingCallDepth > 0) this.#literalMode = KEEP_LITERALS;
    this.#expectsSettingCallParen = true;
  }

  #scanPrefixedString(prefix: number): void {
    const end = findStringLiteralEnd(this.#source, this.#position + 1, this.#end, prefix === 101);
    this.#writeConstant(
      end,
      prefix === 98 ? BIT_STRING_PLACEHOLDER : prefix === 120 ? HEX_STRING_PLACEHOLDER : STRING_PLACEHOLDER,
    );
  }

  #scanUnicodeString(): void {
    this.#writeConstant(
      findStringLiteralEnd(this.#source, this.#position + 2, this.#end, false),
      UNICODE_STRING_PLACEHOLDER,
    );
  }

  #scanQuotedIdentifier(quoteAt: number): void {
    const end = findQuotedIdentifierEnd(this.#source, quoteAt, this.#end);
    this.#writeSeparator();
    const from = this.length;
    this.copy(this.#source, this.#position, Math.min(end, this.#end));
    this.#position = end;
    this.#afterOtherToken(AFTER_NON_PUNCTUATION);
    if (this.tailEquals('"set_config"', from) || this.tailEquals('"current_setting"', from)) this.#beginSettingCall();
  }

  /**
   * Writes the literal that ends at `end`, or a placeholder for the literal. If `end` lies beyond the text, the literal
   * is unterminated. A lone quote is then written so that the parser rejects the fingerprint.
   */
  #writeConstant(end: number, placeholder: Uint8Array): void {
    this.#beforeFirstToken = false;
    this.#writeSeparator();
    const from = this.length;
    if (end > this.#end) {
      this.push(39);
      this.#position = this.#end;
      this.#previousTokenKind = AFTER_NON_PUNCTUATION;
      return;
    }
    const keepLiteral =
      this.#literalMode !== STRIP_LITERALS || (this.#settingCallDepth > 0 && this.#settingCallArgumentIndex !== 1);
    if (keepLiteral) this.copy(this.#source, this.#position, Math.min(end, this.#end));
    else for (let i = 0; i < placeholder.length; i++) this.push(placeholder[i] as number);
    this.#position = end;
    if (keepLiteral) this.#afterOtherToken(AFTER_NON_PUNCTUATION);
    else this.#afterConstant(from);
  }

  #afterConstant(from: number): void {
    this.#previousTokenKind = AFTER_NON_PUNCTUATION;
    this.#expectsSettingCallParen = false;
    this.addConstant(from, this.#settingCallDepth === 0);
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

  #followsValues(): boolean {
    const from = this.length - 'values'.length;
    if (from < 0 || !this.tailEquals('values', from)) return false;
    const before = this.bytes[from - 1] ?? SPACE;
    return getByteClass(before) !== BYTE_CLASS_DOT && !IDENTIFIER_BYTE_TABLE[before];
  }

  #openParen(): void {
    this.#parenDepth++;
    // The parentheses of a call are not a row, or `f(g(1), (2))` would lose an argument.
    this.openList(
      this.#literalMode === STRIP_LITERALS && (this.#previousTokenKind === AFTER_PUNCTUATION || this.#followsValues()),
    );
    this.#previousTokenKind = AFTER_PUNCTUATION;
    if (!this.#expectsSettingCallParen) return;
    this.#expectsSettingCallParen = false;
    this.#settingCallDepth = this.#parenDepth;
    this.#settingCallArgumentIndex = 0;
  }

  #closeParen(): void {
    this.closeList();
    if (this.#parenDepth === this.#settingCallDepth) this.#settingCallDepth = 0;
    if (this.#parenDepth > 0) this.#parenDepth--;
    this.#previousTokenKind = AFTER_PUNCTUATION;
    this.#expectsSettingCallParen = false;
  }

  #writeComma(): void {
    this.writeComma();
    this.#previousTokenKind = AFTER_PUNCTUATION;
    this.#expectsSettingCallParen = false;
    if (this.#parenDepth === this.#settingCallDepth) this.#settingCallArgumentIndex++;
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
    this.#afterOtherToken(AFTER_NON_PUNCTUATION);
  }

  #scanOperatorOrComment(byte: number): void {
    const next = this.#byteAt(1);
    if (byte === HYPHEN && next === HYPHEN)
      return this.#scanComment(skipLineComment(this.#source, this.#position, this.#end));
    if (byte === SLASH && next === STAR)
      return this.#scanComment(skipBlockComment(this.#source, this.#position, this.#end));
    if (this.#isSignOfNumber(byte, next)) {
      this.#position++;
      return;
    }
    this.#writeSeparator();
    do {
      this.push(this.#source[this.#position++] as number);
    } while (
      this.#position < this.#end &&
      getByteClass(this.#source[this.#position]) === BYTE_CLASS_OPERATOR &&
      !this.#isAtCommentStart()
    );
    this.#afterOtherToken(AFTER_NON_PUNCTUATION);
  }

  /** Returns true for the sign of a number in a list, which is treated as part of the constant. */
  #isSignOfNumber(byte: number, next: number | undefined): boolean {
    if (
      (byte !== HYPHEN && byte !== 43) ||
      getByteClass(next) !== BYTE_CLASS_DIGIT ||
      this.#literalMode !== STRIP_LITERALS ||
      this.length === 0
    )
      return false;
    const last = this.bytes[this.length - 1];
    return this.#previousTokenKind === AFTER_PUNCTUATION && (last === OPEN_PAREN || last === COMMA);
  }

  #isAtCommentStart(): boolean {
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
    while (at < this.#end && getByteClass(this.#source[at]) === BYTE_CLASS_WHITESPACE) at++;
    for (let i = 0; i < HINT_PREFIX.length; i++) {
      if (at + i >= this.#end || toLowerAscii(this.#source[at + i] as number) !== HINT_PREFIX.charCodeAt(i))
        return false;
    }
    return true;
  }

  #scanDollar(): void {
    if (getByteClass(this.#byteAt(1)) === BYTE_CLASS_DIGIT) {
      let end = this.#position + 1;
      while (end < this.#end && getByteClass(this.#source[end]) === BYTE_CLASS_DIGIT) end++;
      return this.#writeConstant(end, PARAMETER_PLACEHOLDER);
    }
    const tagEnd = findDollarTagEnd(this.#source, this.#position, this.#end);
    if (tagEnd < 0) return this.#scanPunctuation(this.#source[this.#position] as number);
    this.#writeConstant(findStringLiteralEnd(this.#source, this.#position, this.#end, false), STRING_PLACEHOLDER);
  }

  /** Updates the state after a token other than a constant, comma or parenthesis. */
  #afterOtherToken(tokenKind: number): void {
    this.#beforeFirstToken = false;
    this.#previousTokenKind = tokenKind;
    this.resetListState();
    this.#expectsSettingCallParen = false;
  }

  /** Writes a space before the next token, unless that token is the first or follows punctuation. */
  #writeSeparator(): void {
    if (this.#previousTokenKind === AFTER_NON_PUNCTUATION) this.push(SPACE);
  }
}

const ascii = (text: string): Uint8Array => Uint8Array.from(text, char => char.charCodeAt(0));
const NUMBER_PLACEHOLDER = ascii('1');
const STRING_PLACEHOLDER = ascii("''");
const BIT_STRING_PLACEHOLDER = ascii("b''");
const HEX_STRING_PLACEHOLDER = ascii("x''");
const UNICODE_STRING_PLACEHOLDER = ascii("u&''");
const PARAMETER_PLACEHOLDER = ascii('$1');

/** Returns true for e, b, x or n in either case. */
function isStringPrefix(byte: number): boolean {
  const letter = toLowerAscii(byte);
  return letter === 101 || letter === 98 || letter === 120 || letter === 110;
}

/**
 * Returns the fingerprint of one text as a string, or null if the text is too long. Each call allocates a new
 * `Fingerprinter`, so this function suits tools and tests but not the hot path.
 */
export function fingerprintSql(sql: string | Uint8Array): string | null {
  const fingerprinter = new Fingerprinter();
  if (typeof sql === 'string') fingerprinter.scanText(sql);
  else fingerprinter.scan(sql);
  return fingerprinter.tooLong ? null : fingerprinter.text();
}
