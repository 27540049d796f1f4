// Records which writes to a counter were acknowledged and when, so that reads can be checked against them.

/** The acknowledged values of one increasing counter. */
export class AcknowledgedCounter {
  #newest = 0;
  /** Recent values with their times, oldest first. The first entry is the newest one beyond the horizon. */
  #recent: { readonly n: number; readonly atMs: number }[] = [];
  readonly #horizonMs: number;

  /** @param horizonMs How far into the past {@link before} may be queried. */
  constructor(horizonMs: number) {
    this.#horizonMs = horizonMs;
  }

  get newest(): number {
    return this.#newest;
  }

  record(n: number, atMs: number): void {
    if (n <= this.#newest) return;
    this.#newest = n;
    this.#recent.push({ n, atMs });
    while (this.#recent.length > 1 && (this.#recent[1] as { atMs: number }).atMs < atMs - this.#horizonMs)
      this.#recent.shift();
  }

  /** Returns the highest value acknowledged before this time, or 0 if none is recorded. */
  before(atMs: number): number {
    return this.#recent.findLast(one => one.atMs < atMs)?.n ?? 0;
  }
}
