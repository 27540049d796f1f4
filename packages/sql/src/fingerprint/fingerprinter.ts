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
import { decodeUtf8, toUtf8 } from '../syntax/utf8.ts';
import { findKeyword, KEYWORDS_BEFORE_VALUES, LITERAL_STRIPPING_COMMANDS, NAMING_COMMANDS } from './keywords.ts';
import { ListFolder, type ListKind } from './list-folding.ts';
import { toName, toSettingValue } from './statement-data.ts';
import { findTraitsOfValues, TextTrait } from './text-traits.ts';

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
const DOUBLE_QUOTE = 34;
const OPEN_PAREN = 40;
const CLOSE_PAREN = 41;
const COMMA = 44;
const DOT = 46;
const COLON = 58;
const EQUALS = 61;
const OPEN_BRACKET = 91;
const CLOSE_BRACKET = 93;
/** From this statement on, a script loses the statements that repeat an earlier one. */
const FIRST_FOLDED_STATEMENT = 32;
/** The router follows each statement of a script, and other clients wait meanwhile. */
export const MAX_SCRIPT_STATEMENTS = 50_000;
const HINT_PREFIX = 'understudy:';

const NO_DATA: readonly (string | undefined)[] = [];

/**
 * Converts SQL to its fingerprint: comments are removed, unquoted words are lowercased, spacing is normalized, each
 * literal is replaced by a placeholder of its kind, and lists lose their repeated elements (list-folding.ts). NULL,
 * TRUE and FALSE count as strings, because they too can be the argument of any overload. The fingerprint is valid SQL,
 * and the parser receives the fingerprint rather than the original text. Texts with the same fingerprint therefore
 * always get the same classification.
 *
 * Anything that affects classification is kept:
 *
 * - literals outside queries and DML (EXPLAIN options, COPY options, transaction modes), apart from {@link data};
 * - the name and scope arguments of set_config(), and the name argument of current_setting();
 * - the arguments of the functions that create a replication slot;
 * - leading comments that start with `understudy:`.
 *
 * The scan accepts any bytes and takes linear time. It requires standard_conforming_strings to be on, and an encoding
 * whose multibyte characters contain no ASCII bytes. All server encodings (UTF-8, EUC, LATIN) qualify, but the
 * client-only SJIS, BIG5, GBK, UHC, GB18030 and JOHAB do not.
 *
 * One instance is reused for all texts: the result of {@link scan} stays in `bytes`, `length` and `data` until the next
 * call.
 */
export class Fingerprinter extends ListFolder {
  /** For each statement, the name or value that a placeholder stands for (statement-data.ts). Usually empty. */
  data: readonly (string | undefined)[] = NO_DATA;
  /** For each statement of a long script, the index of the fingerprint's statement that stands for it. Usually null. */
  order: number[] | null = null;
  /** A mask of `TextTrait`s. */
  traits = 0;
  #indexesByStatement: Map<string, number> | null = null;
  #followsCreate = false;
  #source: Uint8Array = NO_BYTES;
  #position = 0;
  #end = 0;
  /** True if the previous token is not punctuation, so that a space must precede the next one. */
  #needsSpace = false;
  /** The previous token if it is a keyword of a query. */
  #previousKeyword = '';
  #followsOperator = false;
  /** The first keyword of the current statement, and its offset in the output. */
  #command = '';
  #commandStart = 0;
  /** The index of the current statement among those that are not empty. */
  #statementIndex = 0;
  #statementStart = 0;
  #expectedData: 'name' | 'value' | null = null;
  /** True after a rule or function that contains semicolons. The index of later statements is then unknown. */
  #hasLostCount = false;
  /** True once the statement is known to be a query, whose keywords structure its lists. */
  #isQuery = false;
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
    this.begin(source, start, end);
    this.advance(end);
  }

  /** Scans the tokens that start within the next `bytes` bytes. Returns true if the result is complete. */
  advance(bytes: number): boolean {
    const pauseAt = Math.min(this.#end, this.#position + bytes);
    while (this.#position < pauseAt && !this.tooLong) this.#scanToken();
    if (this.#position < this.#end && !this.tooLong) return false;
    this.endElement();
    if (this.order !== null) this.#countStatement();
    while (this.length > 0 && this.bytes[this.length - 1] === 59) this.length--;
    this.finish();
    this.#source = NO_BYTES;
    return true;
  }

  /** Starts a scan that {@link advance} performs in steps. */
  begin(source: Uint8Array, start: number, end: number): void {
    this.clear();
    this.#source = source;
    this.#position = start;
    this.#end = end;
    this.data = NO_DATA;
    this.#statementIndex = 0;
    this.#hasLostCount = false;
    this.traits = 0;
    this.order = this.#indexesByStatement = null;
    this.#keepAllLiterals = false;
    this.#beginStatement();
    this.#beforeFirstToken = true;
  }

  #beginStatement(): void {
    this.#literalMode = this.#keepAllLiterals ? KEEP_LITERALS : LITERALS_UNDECIDED;
    this.#parenDepth = 0;
    this.resetLists();
    this.#settingCallDepth = 0;
    this.#followsCreate = this.#command === 'create';
    this.#statementStart = this.length;
    this.#command = '';
    this.#expectedData = null;
    this.#isQuery = false;
    this.#afterToken(false);
  }

  /** Counts the statement that ends here. Returns false if it repeats an earlier one, and was removed. */
  #countStatement(): boolean {
    if (this.length === this.#statementStart) return true;
    let index = this.#statementIndex;
    if (index >= FIRST_FOLDED_STATEMENT && !this.#hasLostCount) {
      // A statement after CREATE may call a temporary function, whose effects depend on that definition.
      if (this.#command !== 'create' && !this.#followsCreate) {
        const text = `${decodeUtf8(this.bytes, this.#statementStart, this.length)}\0${this.data[index] ?? ''}`;
        this.#indexesByStatement ??= new Map();
        this.#indexesByStatement.set(text, (index = this.#indexesByStatement.get(text) ?? index));
      }
      (this.order ??= Array.from({ length: this.#statementIndex }, (_, i) => i)).push(index);
      this.tooLong ||= this.order.length > MAX_SCRIPT_STATEMENTS;
    }
    const isNew = index === this.#statementIndex;
    if (isNew) this.#statementIndex++;
    else {
      this.length = this.#statementStart;
      if (this.data.length > this.#statementIndex) (this.data as (string | undefined)[]).pop();
    }
    return isNew;
  }

  /** `transform_null_equals` changes the meaning of NULL beside that sign. */
  #precedesEqualsSign(at: number): boolean {
    while (at < this.#end && getByteClass(this.#source[at]) === BYTE_CLASS_WHITESPACE) at++;
    return at < this.#end && this.#source[at] === EQUALS;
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
        this.endElement();
        this.#hasLostCount ||= this.#parenDepth > 0;
        if (this.#countStatement()) this.push(byte);
        this.#position++;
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
        this.#expectedData = null;
        this.#literalMode = KEEP_LITERALS;
        return this.#scanQuotedIdentifier(this.#position + 2);
      }
    }
    const source = this.#source;
    const start = this.#position;
    const limit = this.#end;
    let end = start + 1;
    while (end < limit && IDENTIFIER_BYTE_TABLE[source[end] as number] === 1) end++;
    const keyword = findKeyword(source, start, end);
    if (keyword !== '') return this.#scanKeyword(keyword, end);
    if (this.#expectedData === 'name' && this.#takeName(end)) return;
    if (this.#literalMode === LITERALS_UNDECIDED) this.#literalMode = KEEP_LITERALS;
    this.#copyWord(end);
    this.#afterOtherToken();
  }

  /**
   * Copies the unquoted word that ends at `end` in lower case, and returns its offset in the output. Most of a
   * statement consists of words, so the loop avoids function calls.
   */
  #copyWord(end: number): number {
    const source = this.#source;
    const start = this.#position;
    this.#position = end;
    if (!this.reserve(end - start + 1)) return this.length;
    const bytes = this.bytes;
    if (this.#needsSpace) bytes[this.length++] = SPACE;
    const from = this.length;
    let to = from;
    for (let i = start; i < end; i++) {
      const byte = source[i] as number;
      bytes[to++] = byte >= 65 && byte <= 90 ? byte + 32 : byte;
    }
    this.length = to;
    return from;
  }

  #scanKeyword(word: string, end: number): void {
    const lastByte = this.length === 0 ? 0 : this.bytes[this.length - 1];
    // Any word can be a name after a dot.
    const keyword = lastByte === DOT && !this.#needsSpace ? '' : word;
    this.#hasLostCount ||= keyword === 'atomic' && this.#command === 'create';
    if (keyword === 'null' && (lastByte === EQUALS || this.#precedesEqualsSign(end)))
      this.traits |= TextTrait.settingDependent;
    if (!this.#isQuery) this.#recordCommand(keyword);
    else if (this.#command === 'declare') this.#expectedData = null;
    if (this.#isQuery && this.#writeValueKeyword(keyword, end, lastByte)) return;
    const lengthBefore = this.length;
    const isWritten = !this.#isQuery || this.beforeKeyword(keyword);
    if (this.length !== lengthBefore) this.#needsSpace = !isClosingBracket(this.bytes[this.length - 1]);
    if (isWritten) this.#copyWord(end);
    this.#position = end;
    this.#afterOtherToken();
    if (this.#isQuery) {
      this.#previousKeyword = keyword;
      this.afterKeyword(keyword);
    }
    if (word === 'set_config' || word === 'current_setting') this.#beginSettingCall();
    else if (word === 'uescape') this.#copyUescape();
  }

  #recordCommand(keyword: string): void {
    if (this.#literalMode === KEEP_LITERALS && !this.#startsEmbeddedQuery(keyword)) return;
    if (this.#literalMode === LITERALS_UNDECIDED) {
      this.#command = keyword;
      this.#commandStart = this.length;
      this.#literalMode = keyword === 'explain' ? KEEP_LITERALS_UNTIL_QUERY : KEEP_LITERALS;

      if (!this.#hasLostCount)
        this.#expectedData = keyword === 'set' ? 'value' : NAMING_COMMANDS.has(keyword) ? 'name' : null;
    }
    this.#isQuery = LITERAL_STRIPPING_COMMANDS.has(keyword);
    if (this.#isQuery) this.#literalMode = STRIP_LITERALS;
  }

  /** Returns true for the first keyword of the query in `COPY (query)` and `CREATE TABLE … AS query`. */
  #startsEmbeddedQuery(keyword: string): boolean {
    if (this.#keepAllLiterals || (keyword !== 'select' && keyword !== 'values' && keyword !== 'with')) return false;
    if (this.#command === 'copy') return this.tailEquals('copy(', this.#commandStart);
    if (
      this.#command !== 'create' ||
      !(this.tailEquals(' as', this.length - 3) || this.tailEquals(')as', this.length - 3))
    )
      return false;
    const head = decodeUtf8(this.bytes, this.#commandStart, Math.min(this.length, this.#commandStart + 32));
    return head.split(' ', 3).includes('table');
  }

  /** Writes NULL, TRUE, FALSE or DEFAULT as a constant. Returns false for other keywords, and as in `IS NULL`. */
  #writeValueKeyword(keyword: string, end: number, lastByte: number | undefined): boolean {
    if (keyword !== 'null' && keyword !== 'true' && keyword !== 'false' && keyword !== 'default') return false;
    const isValue = this.#needsSpace
      ? this.#followsOperator || KEYWORDS_BEFORE_VALUES.has(this.#previousKeyword)
      : lastByte === COMMA || lastByte === OPEN_PAREN || lastByte === OPEN_BRACKET;
    if (!isValue || this.#keepsLiteral()) return false;
    if (keyword === 'default') this.#afterConstant(this.#copyWord(end));
    else this.#writeConstant(end, STRING_PLACEHOLDER);
    return true;
  }

  /** Replaces the identifier that ends at `end` by a placeholder, if it is the name that the statement expects. */
  #takeName(end: number): boolean {
    const name = toName(this.#source, this.#position, end);
    if (this.#command === 'declare') this.#expectedData = null;
    if (name !== null) this.#takeData(name, end, NAME_PLACEHOLDER);
    return name !== null;
  }

  /** Does the same for the first value of a SET, unless the router interprets the values of that setting. */
  #takeValue(end: number): boolean {
    this.#expectedData = null;
    const head = decodeUtf8(this.bytes, this.#commandStart, this.length);
    const isData = /(?: =| to)$/.test(head) && !/understudy|transaction/i.test(head);
    const value = isData ? toSettingValue(this.#source, this.#position, end) : null;
    if (value !== null) this.#takeData(value, end, STRING_PLACEHOLDER);
    return value !== null;
  }

  #takeData(text: string, end: number, placeholder: Uint8Array): void {
    const data = this.data === NO_DATA ? [] : (this.data as (string | undefined)[]);
    data[this.#statementIndex] = text;
    this.data = data;
    this.#expectedData = null;
    this.#writeSeparator();
    this.copy(placeholder, 0, placeholder.length);
    this.#position = end;
    this.#afterOtherToken();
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

  /** An argument of the functions that create a replication slot says whether the slot is temporary. */
  #followsSlotFunction(): boolean {
    const suffix = this.bytes[this.length - 1] === DOUBLE_QUOTE ? 'al_replication_slot"' : 'al_replication_slot';
    return this.tailEquals(suffix, this.length - suffix.length);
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
    if (this.#expectedData === 'name' && end <= this.#end && this.#takeName(end)) return;
    this.#writeSeparator();
    const from = this.length;
    this.copy(this.#source, this.#position, Math.min(end, this.#end));
    this.#position = end;
    this.#afterOtherToken();
    if (this.tailEquals('"set_config"', from) || this.tailEquals('"current_setting"', from)) this.#beginSettingCall();
  }

  /**
   * Writes the literal that ends at `end`, or a placeholder for the literal. If `end` lies beyond the text, the literal
   * is unterminated. A lone quote is then written so that the parser rejects the fingerprint.
   */
  #writeConstant(end: number, placeholder: Uint8Array): void {
    if (this.#expectedData === 'value' && end <= this.#end && this.#takeValue(end)) return;
    this.#writeSeparator();
    const from = this.length;
    const start = this.#position;
    this.#position = Math.min(end, this.#end);
    if (placeholder !== NUMBER_PLACEHOLDER && placeholder !== PARAMETER_PLACEHOLDER)
      this.traits |= findTraitsOfValues(this.#source, start, this.#position);
    if (end > this.#end) this.push(39);
    else if (this.#keepsLiteral()) this.copy(this.#source, start, end);
    else {
      this.copy(placeholder, 0, placeholder.length);
      return this.#afterConstant(from);
    }
    this.#afterOtherToken();
  }

  #keepsLiteral(): boolean {
    return this.#literalMode !== STRIP_LITERALS || (this.#settingCallDepth > 0 && this.#settingCallArgumentIndex !== 1);
  }

  #afterConstant(from: number): void {
    this.#afterToken(true);
    this.recordConstant(from);
  }

  #scanPunctuation(byte: number): void {
    this.#position++;
    switch (byte) {
      case OPEN_PAREN:
        if (this.#followsSlotFunction()) this.#literalMode = KEEP_LITERALS;
        this.openList(byte, LISTS_AFTER_KEYWORDS.get(this.#previousKeyword) ?? 'other');
        this.#parenDepth++;
        if (!this.#expectsSettingCallParen) break;
        this.#settingCallDepth = this.#parenDepth;
        this.#settingCallArgumentIndex = 0;
        break;
      case CLOSE_PAREN:
        this.closeList(byte);
        if (this.#parenDepth === this.#settingCallDepth) this.#settingCallDepth = 0;
        if (this.#parenDepth > 0) this.#parenDepth--;
        // The options of COPY follow its query.
        if (this.#parenDepth === 0 && this.#command === 'copy')
          [this.#isQuery, this.#literalMode] = [false, KEEP_LITERALS];
        break;
      case OPEN_BRACKET: {
        const isArray = this.#previousKeyword === 'array' || (this.listKind === 'expressions' && this.isAtValueStart);
        this.openList(byte, isArray ? 'expressions' : 'other');
        break;
      }
      case CLOSE_BRACKET:
        this.closeList(byte);
        break;
      case COMMA:
        this.writeComma();
        if (this.#parenDepth === this.#settingCallDepth) this.#settingCallArgumentIndex++;
        break;
      default:
        this.push(byte);
        this.recordToken();
    }
    this.#afterToken(false);
  }

  #scanColon(): void {
    const next = this.#byteAt(1);
    this.#writeSeparator();
    this.push(COLON);
    this.#position++;
    if (next === COLON || next === EQUALS) {
      this.push(next);
      this.#position++;
    }
    this.#afterOtherToken();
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
    const isAssignment = byte === EQUALS && this.awaitsEqualsSign;
    do {
      this.push(this.#source[this.#position++] as number);
    } while (
      !isAssignment &&
      this.#position < this.#end &&
      getByteClass(this.#source[this.#position]) === BYTE_CLASS_OPERATOR &&
      !this.#isAtCommentStart()
    );
    this.#afterOtherToken();
    this.#followsOperator = true;
    if (isAssignment) this.beginAssignedValue();
  }

  /** Returns true for the sign of a number that starts a list element or a value. It counts as part of the constant. */
  #isSignOfNumber(byte: number, next: number | undefined): boolean {
    if ((byte !== HYPHEN && byte !== 43) || getByteClass(next) !== BYTE_CLASS_DIGIT) return false;
    if (!this.isAtValueStart || this.#keepsLiteral()) return false;
    // A cast binds more tightly, so the sign is then an operator on that type. A comment may hide the cast.
    let at = findNumberEnd(this.#source, this.#position + 1, this.#end);
    while (at < this.#end && getByteClass(this.#source[at]) === BYTE_CLASS_WHITESPACE) at++;
    const after = at < this.#end ? this.#source[at] : 0;
    return after !== COLON && after !== SLASH && after !== HYPHEN;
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
      this.#statementStart = this.length;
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
      this.traits |= TextTrait.parameter;
      return this.#writeConstant(end, PARAMETER_PLACEHOLDER);
    }
    const tagEnd = findDollarTagEnd(this.#source, this.#position, this.#end);
    if (tagEnd < 0) return this.#scanPunctuation(this.#source[this.#position] as number);
    this.#writeConstant(findStringLiteralEnd(this.#source, this.#position, this.#end, false), STRING_PLACEHOLDER);
  }

  /** Updates the state after a token other than a constant, comma or bracket. */
  #afterOtherToken(): void {
    this.#afterToken(true);
    this.recordToken();
  }

  #afterToken(needsSpace: boolean): void {
    this.#needsSpace = needsSpace;
    this.#previousKeyword = '';
    this.#beforeFirstToken = this.#followsOperator = this.#expectsSettingCallParen = false;
  }

  /** Writes a space before the next token, unless that token is the first or follows punctuation. */
  #writeSeparator(): void {
    if (this.#needsSpace) this.push(SPACE);
  }
}

const LISTS_AFTER_KEYWORDS: ReadonlyMap<string, ListKind> = new Map<string, ListKind>([
  ['values', 'rows'],
  ['in', 'expressions'],
]);

const isClosingBracket = (byte: number | undefined): boolean => byte === CLOSE_PAREN || byte === CLOSE_BRACKET;

const ascii = (text: string): Uint8Array => Uint8Array.from(text, char => char.charCodeAt(0));
const NO_BYTES = ascii('');
const NAME_PLACEHOLDER = ascii('"?"');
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
 * Returns the fingerprint of one text as a string, or null if that is too long. Each call allocates a new
 * `Fingerprinter`, so this function suits tools and tests but not the hot path.
 */
export function fingerprintSql(sql: string | Uint8Array): string | null {
  const fingerprinter = new Fingerprinter();
  fingerprinter.scan(typeof sql === 'string' ? toUtf8(sql) : sql);
  return fingerprinter.tooLong ? null : fingerprinter.text();
}
