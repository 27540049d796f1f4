// Collapses lists of constants while a fingerprint (a statement's normalized text) is written, so that statements that
// differ only in list length share a fingerprint.

import { FingerprintBuffer } from './buffer.ts';

// States of a constant list: outside one, after `1`, after `1 ,` and after `1 , 2`.
const NO_LIST = 0;
const ONE_CONSTANT = 1;
const AFTER_CONSTANT_AND_COMMA = 2;
const TWO_CONSTANTS = 3;

const OPEN_PAREN = 40;
const CLOSE_PAREN = 41;
const COMMA = 44;

/**
 * A fingerprint buffer that reduces `IN (1, 2, 3)` to one element, and VALUES rows that hold only constants to one row.
 */
export class ListFoldingBuffer extends FingerprintBuffer {
  #listState = NO_LIST;
  #firstConstantEnd = 0;
  /** The output offset of the last `(`, as long as only constants have followed it. Otherwise -1. */
  #rowStart = -1;
  /**
   * The output offset just past the last row that held only constants, or -1. The next such row is removed by
   * truncating the output to this offset.
   */
  #rowEnd = -1;

  /** Writes `(`. `mayBeRow` is true if the parenthesized list may be collapsed as a row. */
  protected openList(mayBeRow: boolean): void {
    const followsConstantRow =
      this.#rowEnd >= 0 && this.length === this.#rowEnd + 1 && this.bytes[this.#rowEnd] === COMMA;
    this.#rowStart = mayBeRow ? this.length : -1;
    if (!followsConstantRow) this.#rowEnd = -1;
    this.push(OPEN_PAREN);
    this.#listState = NO_LIST;
  }

  /** Records that a constant was written at offset `from`. `mayFold` is true if it may be collapsed. */
  protected addConstant(from: number, mayFold: boolean): void {
    if (this.#rowStart < 0) this.#rowEnd = -1;
    if (!mayFold) return;
    if (this.#listState === AFTER_CONSTANT_AND_COMMA) {
      this.#listState = TWO_CONSTANTS;
      return;
    }
    if (this.#rowStart >= 0 && this.bytes[from - 1] !== OPEN_PAREN) this.#rowStart = -1;
    this.#listState = ONE_CONSTANT;
    this.#firstConstantEnd = this.length;
  }

  /** Writes `,`. */
  protected writeComma(): void {
    this.foldList();
    this.push(COMMA);
    if (this.#listState === ONE_CONSTANT) {
      this.#listState = AFTER_CONSTANT_AND_COMMA;
      return;
    }
    this.#listState = NO_LIST;
    this.#rowStart = -1;
    if (this.length !== this.#rowEnd + 1) this.#rowEnd = -1;
  }

  /** Truncates `1 , 2` back to `1` once the second element is known to be just a constant. */
  protected foldList(): void {
    if (this.#listState !== TWO_CONSTANTS) return;
    this.length = this.#firstConstantEnd;
    this.#listState = ONE_CONSTANT;
  }

  /** Writes `)`, or removes the row just written if both it and the previous row hold only constants. */
  protected closeList(): void {
    this.foldList();
    const isConstantRow = this.#rowStart >= 0 && this.#listState === ONE_CONSTANT;
    if (isConstantRow && this.#rowEnd >= 0) {
      this.length = this.#rowEnd;
    } else {
      this.push(CLOSE_PAREN);
      this.#rowEnd = isConstantRow ? this.length : -1;
    }
    this.#rowStart = -1;
    this.#listState = NO_LIST;
  }

  /** Resets the list state after a token other than a constant, comma or parenthesis. */
  protected resetListState(): void {
    this.#listState = NO_LIST;
    this.#rowStart = -1;
    this.#rowEnd = -1;
  }
}
