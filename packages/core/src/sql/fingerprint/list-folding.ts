// Folds (collapses) lists of constants while a fingerprint (a statement's normalized text) is being written. Statements
// that differ only in the length of such a list therefore share a fingerprint.

import { FingerprintBuffer } from './buffer.ts';

// The states while scanning a list of constants, in order: not in a list; after the first constant (`1`); after a
// constant and a comma (`1,`); after a second constant (`1, 2`).
const NO_LIST = 0;
const AFTER_FIRST_CONSTANT = 1;
const AFTER_CONSTANT_AND_COMMA = 2;
const AFTER_SECOND_CONSTANT = 3;

const OPEN_PAREN = 40;
const CLOSE_PAREN = 41;
const COMMA = 44;

/**
 * A fingerprint buffer that reduces a list of constants, such as `IN (1, 2, 3)`, to one element. Consecutive VALUES
 * rows that hold only constants are reduced to one row.
 */
export class ConstantListSquasher extends FingerprintBuffer {
  #listState = NO_LIST;
  #firstConstantEnd = 0;
  /**
   * The output offset of the `(` that opened the current row. -1 if no row is open or the row holds anything but
   * constants.
   */
  #candidateRowStart = -1;
  /**
   * The output offset just past the `)` of the previous row, if that row held only constants. Otherwise -1. If the next
   * row also holds only constants, truncating the output to this offset removes the next row.
   */
  #lastConstantRowEnd = -1;

  /**
   * Writes `(`. `mayBeRow` is true if the list that starts here may be treated as a VALUES row. Such a row is removed
   * if both it and the previous row hold only constants.
   */
  protected openList(mayBeRow: boolean): void {
    const followsConstantRow =
      this.#lastConstantRowEnd >= 0 &&
      this.length === this.#lastConstantRowEnd + 1 &&
      this.bytes[this.#lastConstantRowEnd] === COMMA;
    this.#candidateRowStart = mayBeRow ? this.length : -1;
    if (!followsConstantRow) this.#lastConstantRowEnd = -1;
    this.push(OPEN_PAREN);
    this.#listState = NO_LIST;
  }

  /**
   * Records that a constant was written at offset `from`. `mayFold` is false if the constant must stay in the output.
   */
  protected addConstant(from: number, mayFold: boolean): void {
    if (this.#candidateRowStart < 0) this.#lastConstantRowEnd = -1;
    if (!mayFold) return;
    if (this.#listState === AFTER_CONSTANT_AND_COMMA) {
      this.#listState = AFTER_SECOND_CONSTANT;
      return;
    }
    if (this.#candidateRowStart >= 0 && this.bytes[from - 1] !== OPEN_PAREN) this.#candidateRowStart = -1;
    this.#listState = AFTER_FIRST_CONSTANT;
    this.#firstConstantEnd = this.length;
  }

  /** Writes `,`. */
  protected writeComma(): void {
    this.foldList();
    this.push(COMMA);
    if (this.#listState === AFTER_FIRST_CONSTANT) {
      this.#listState = AFTER_CONSTANT_AND_COMMA;
      return;
    }
    this.#listState = NO_LIST;
    this.#candidateRowStart = -1;
    if (this.length !== this.#lastConstantRowEnd + 1) this.#lastConstantRowEnd = -1;
  }

  /** Truncates `1 , 2` back to `1` once the second element is known to be just a constant. */
  protected foldList(): void {
    if (this.#listState !== AFTER_SECOND_CONSTANT) return;
    this.length = this.#firstConstantEnd;
    this.#listState = AFTER_FIRST_CONSTANT;
  }

  /** Writes `)`. If the current row and the previous row both hold only constants, removes the current row instead. */
  protected closeList(): void {
    this.foldList();
    const isConstantRow = this.#candidateRowStart >= 0 && this.#listState === AFTER_FIRST_CONSTANT;
    if (isConstantRow && this.#lastConstantRowEnd >= 0) {
      this.length = this.#lastConstantRowEnd;
    } else {
      this.push(CLOSE_PAREN);
      this.#lastConstantRowEnd = isConstantRow ? this.length : -1;
    }
    this.#candidateRowStart = -1;
    this.#listState = NO_LIST;
  }

  /** Resets the list state after a token other than a constant, comma or parenthesis. */
  protected resetListState(): void {
    this.#listState = NO_LIST;
    this.#candidateRowStart = -1;
    this.#lastConstantRowEnd = -1;
  }
}
