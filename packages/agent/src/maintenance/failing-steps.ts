// Finds the steps of the agent's background work that keep failing.

/** A step is reported when it has failed this often in a row, and for this long. */
const MIN_FAILURES = 3;
const MIN_DURATION_MS = 30_000;

interface Failure {
  readonly sinceMs: number;
  readonly count: number;
  readonly message: string;
}

/** Logs each failure of a step, and remembers it until the step succeeds or is no longer run. */
export class FailingSteps {
  readonly #now: () => number;
  readonly #log: (line: string) => void;
  readonly #failures = new Map<string, Failure>();
  readonly #watched = new Set<string>();

  constructor(now: () => number, log: (line: string) => void) {
    this.#now = now;
    this.#log = log;
  }

  /**
   * Call this in each round in which the step applies. `run` resolves to undefined if the step was not due. Resolves
   * to its result, or to undefined if it has failed.
   */
  async watch<T>(step: string, run: Promise<T | undefined>): Promise<T | undefined> {
    this.#watched.add(step);
    try {
      const result = await run;
      if (result !== undefined) this.#failures.delete(step);
      return result;
    } catch (error) {
      const { sinceMs, count } = this.#failures.get(step) ?? { sinceMs: this.#now(), count: 0 };
      const message = `${step}: ${(error as Error).message}`;
      this.#failures.set(step, { sinceMs, count: count + 1, message });
      this.#log(message);
      return undefined;
    }
  }

  /**
   * Returns the errors of the steps that keep failing, or null. Failures count only while the server is serving,
   * because other alarms cover a server that is not.
   */
  finishRound(isServing: boolean): string | null {
    for (const step of this.#failures.keys()) if (!isServing || !this.#watched.has(step)) this.#failures.delete(step);
    this.#watched.clear();
    const lasting = [...this.#failures.values()].filter(
      ({ sinceMs, count }) => count >= MIN_FAILURES && this.#now() - sinceMs >= MIN_DURATION_MS,
    );
    return lasting.map(({ message }) => message).join('; ') || null;
  }
}

/** Runs every item even if some fail, and then throws one error with all their messages. */
export async function runEach<T>(items: Iterable<T>, run: (item: T) => Promise<unknown>): Promise<null> {
  const messages = new Set<string>();
  for (const item of items) await run(item).catch((error: Error) => messages.add(error.message));
  if (messages.size > 0) throw new Error([...messages].join('; '));
  return null;
}
