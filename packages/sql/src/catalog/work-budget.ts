// Limits the work of analyzing a function's source to a multiple of the source's length. The analysis runs on the
// router's event loop, and any client can supply a source in a DO block.

/** One step is one look at a token. Dense code needs about ten steps per character for each level of dynamic SQL. */
const STEPS_PER_SOURCE_CHARACTER = 100;
const STEPS_PER_SCANNED_CHARACTER = 4;

/** Thrown when a {@link WorkBudget} is used up. */
export class WorkBudgetExceeded extends Error {
  override readonly name = 'WorkBudgetExceeded';
}

/** The steps that remain for the analysis of one source, including the dynamic SQL nested in it. */
export class WorkBudget {
  #stepsLeft: number;

  constructor(sourceLength: number) {
    this.#stepsLeft = sourceLength * STEPS_PER_SOURCE_CHARACTER;
  }

  spendOnToken(): void {
    this.#spend(1);
  }

  spendOnText(text: string): void {
    this.#spend(text.length * STEPS_PER_SCANNED_CHARACTER);
  }

  #spend(steps: number): void {
    this.#stepsLeft -= steps;
    if (this.#stepsLeft < 0) throw new WorkBudgetExceeded();
  }
}
