// Folds (shortens) lists while a fingerprint (a statement's normalized text) is being written. Statements that differ
// only in the number of their rows, or in which values are NULL, therefore share a fingerprint.
//
// Classification depends on the names that a statement uses, and on the arguments of its calls and operators. A list
// element that repeats an earlier one adds nothing to those.

import { FingerprintBuffer } from './buffer.ts';

/**
 * The kind of list inside a pair of brackets, a CASE expression or the statement itself. It decides what is removed.
 *
 * - `rows`: the rows of VALUES. They are joined into one row without repeated elements.
 * - `expressions`: the list of IN or ARRAY. Repeated elements are removed.
 * - `assignments`: the SET list of an UPDATE. An assignment is removed if its right side repeats an earlier one.
 * - `case`: the WHEN clauses of a CASE. Repeated clauses are removed.
 * - `exact`: a list in which every element matters, such as a select list. Nothing is removed.
 * - `other`: anything else. A constant that follows a constant is removed, as in `f(1, 2, 3)`. If it is the second
 *   element, it becomes `''`, which fits any type, because the grammar of NULLIF and OVERLAPS demands two.
 */
export type ListKind = 'rows' | 'expressions' | 'assignments' | 'case' | 'exact' | 'other';

/** An element is compared with this many earlier ones at most, which keeps the scan linear. */
const MAX_COMPARED_ELEMENTS = 32;
const NONE = -1;

const SPACE = 32;
const COMMA = 44;
const DIGIT_ONE = 49;
const QUOTE = 39;

/** An open list. All offsets refer to the output. */
class List {
  readonly parent: List | null;
  kind: ListKind;
  /** The start and end of the compared part of each element that was kept. */
  kept: number[] | null = null;
  /** The start of the current element, including the separator before it. */
  elementStart = NONE;
  /** The start of the element's compared part. NONE if the element must stay. */
  comparedStart = NONE;
  /** A constant that starts here and ends the element is a whole value, and not an operand. */
  valueStart = NONE;
  followsConstant = false;
  commaCount = 0;
  /** True between the keywords UPDATE and SET. */
  awaitsAssignments = false;
  /** True in an assignment's target, unless that has brackets. */
  awaitsEqualsSign = false;
  /** The start of the operand after the latest OR, and the range of the operand before that OR. */
  operandStart = NONE;
  previousOperandStart = NONE;
  previousOperandEnd = NONE;

  constructor(parent: List | null, kind: ListKind) {
    this.parent = parent;
    this.kind = kind;
  }
}

/** A fingerprint buffer that removes the redundant elements of lists. */
export class ListFolder extends FingerprintBuffer {
  #list = new List(null, 'other');
  /** The start of the latest token if that is a constant whose value does not matter. */
  #constantStart = NONE;
  /** The rows that the latest token has closed, apart from a comma. */
  #closedRows: List | null = null;
  #closedRowsEnd = NONE;

  protected get listKind(): ListKind {
    return this.#list.kind;
  }

  protected get awaitsEqualsSign(): boolean {
    return this.#list.awaitsEqualsSign;
  }

  /** True if the next token is the first of a list element or of a whole value. */
  protected get isAtValueStart(): boolean {
    return this.#list.valueStart === this.length;
  }

  protected resetLists(): void {
    this.#list = new List(null, 'other');
    this.recordToken();
  }

  /** Records a constant that was written at offset `from`. */
  protected recordConstant(from: number): void {
    this.#constantStart = from;
    this.#closedRows = null;
  }

  /** Records a token other than a constant, comma or bracket. */
  protected recordToken(): void {
    this.#constantStart = NONE;
    this.#closedRows = null;
  }

  /** Writes `(` or `[`. A further row of VALUES continues the previous row instead. */
  protected openList(bracket: number, kind: ListKind): void {
    const rows = this.#closedRows;
    if (rows !== null && this.length === this.#closedRowsEnd + 1) {
      this.length -= 2;
      this.#list = rows;
      this.#beginElement(this.length);
      this.push(COMMA);
    } else {
      this.#list.awaitsEqualsSign = false;
      this.push(bracket);
      this.#list = new List(this.#list, kind);
      this.#beginElement(this.length);
    }
    this.#list.comparedStart = this.#list.valueStart = this.length;
    this.recordToken();
  }

  /** Writes `)` or `]`. */
  protected closeList(bracket: number): void {
    this.#leaveFalseCases();
    this.endElement();
    const list = this.#list;
    this.push(bracket);
    this.#list = list.parent ?? list;
    this.#constantStart = NONE;
    this.#closedRows = list.kind === 'rows' ? list : null;
    this.#closedRowsEnd = this.length;
  }

  protected writeComma(): void {
    this.#leaveFalseCases();
    const list = this.#list;
    list.followsConstant = this.endElement();
    list.commaCount++;
    this.#beginElement(this.length);
    this.push(COMMA);
    this.#constantStart = NONE;
    if (list.kind === 'assignments') list.awaitsEqualsSign = true;
    else list.comparedStart = list.valueStart = this.length;
  }

  /** Removes the element that ends here if it is redundant. Returns true if its last token was a constant. */
  protected endElement(): boolean {
    const list = this.#list;
    const start = this.#constantStart;
    const { valueStart } = list;
    const isValue =
      start !== NONE &&
      valueStart !== NONE &&
      (start === valueStart || (start === valueStart + 1 && this.bytes[valueStart] === SPACE));
    if (list.kind === 'other' || list.kind === 'exact') {
      if (isValue && list.followsConstant && list.kind === 'other') {
        this.length = list.elementStart;
        if (list.commaCount === 1) for (const byte of [COMMA, QUOTE, QUOTE]) this.push(byte);
      }
    } else if (!this.tooLong) {
      // No overload depends on the type of a whole value, so all kinds of constants are alike here.
      if (isValue) {
        this.bytes[start] = DIGIT_ONE;
        this.length = start + 1;
      }
      if (list.comparedStart !== NONE) this.#removeIfRepeated(list);
    }
    return start !== NONE;
  }

  #removeIfRepeated(list: List): void {
    const kept = (list.kept ??= []);
    for (let i = 0; i < kept.length; i += 2) {
      if (!this.#repeats(kept[i] as number, kept[i + 1] as number, list.comparedStart)) continue;
      this.length = list.elementStart;
      return;
    }
    if (kept.length < 2 * MAX_COMPARED_ELEMENTS) kept.push(list.comparedStart, this.length);
  }

  /** Returns true if the output from offset `from` to its end equals the output in `[start, end)`. */
  #repeats(start: number, end: number, from: number): boolean {
    if (end - start !== this.length - from) return false;
    const { bytes } = this;
    for (let at = start; at < end; at++) if (bytes[at] !== bytes[from++]) return false;
    return true;
  }

  #beginElement(start: number): void {
    const list = this.#list;
    list.elementStart = start;
    list.comparedStart = list.valueStart = list.operandStart = NONE;
    list.awaitsAssignments = list.awaitsEqualsSign = false;
  }

  /** The word CASE was a column label if a comma or bracket follows before its END. */
  #leaveFalseCases(): void {
    while (this.#list.kind === 'case') {
      this.#list = this.#list.parent as List;
      this.#list.comparedStart = this.#list.valueStart = this.#list.operandStart = NONE;
    }
  }

  /** Call this before a keyword is written. Returns false if the keyword must be left out. */
  protected beforeKeyword(keyword: string): boolean {
    const list = this.#list;
    switch (keyword) {
      case 'or':
        return !this.#removeRepeatedOperand(list);
      case 'when':
      case 'else':
      case 'end':
        if (list.kind === 'case') {
          this.endElement();
          this.#beginElement(this.length);
        } else if (keyword === 'when') this.#endAssignments(list);
        return true;
      case 'from':
      case 'where':
      case 'returning':
        this.#endAssignments(list);
        return true;
      default:
        return true;
    }
  }

  #endAssignments(list: List): void {
    list.awaitsAssignments = false;
    if (list.kind !== 'assignments') return;
    this.endElement();
    this.#becomeExact(list);
  }

  #becomeExact(list: List): void {
    this.#beginElement(this.length);
    list.kind = 'exact';
    list.kept = null;
  }

  /** Truncates `OR x OR x` to `OR x OR` when another OR follows. */
  #removeRepeatedOperand(list: List): boolean {
    const { operandStart, previousOperandStart, previousOperandEnd } = list;
    const isRepeated =
      operandStart !== NONE &&
      previousOperandStart !== NONE &&
      this.#repeats(previousOperandStart, previousOperandEnd, operandStart);
    if (isRepeated) this.length = operandStart;
    else {
      list.previousOperandStart = operandStart;
      list.previousOperandEnd = this.length;
    }
    return isRepeated;
  }

  /** Call this after a keyword was written. */
  protected afterKeyword(keyword: string): void {
    const list = this.#list;
    switch (keyword) {
      case 'or':
        list.operandStart = this.length;
        return;
      case 'case':
        this.#list = new List(list, 'case');
        return;
      case 'when':
        if (list.kind === 'case') list.comparedStart = this.length;
        return;
      case 'then':
      case 'else':
        if (list.kind === 'case') list.valueStart = this.length;
        list.operandStart = NONE;
        return;
      case 'end':
        if (list.kind === 'case') this.#list = list.parent as List;
        return;
      // In a query, the same word can be a column between two commas, and a table between two others.
      case 'select':
      case 'values':
        this.#leaveFalseCases();
        return this.#becomeExact(this.#list);
      case 'update':
        list.awaitsAssignments = list.kind === 'other' || list.kind === 'exact';
        return;
      case 'set':
        if (!list.awaitsAssignments) return;
        this.#beginElement(this.length);
        list.kind = 'assignments';
        list.awaitsEqualsSign = true;
        return;
      default:
    }
  }

  /** Call this after the `=` of an assignment was written. */
  protected beginAssignedValue(): void {
    const list = this.#list;
    list.awaitsEqualsSign = false;
    list.comparedStart = list.valueStart = this.length;
  }
}
