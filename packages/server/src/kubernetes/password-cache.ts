// Keeps the passwords that a member reads from Secrets. The member checks its declarations every few seconds, and this
// cache limits the requests that those checks send to the Kubernetes API, and hides the API's short failures from them.

const REFRESH_AFTER_MS = 15_000;
/** The first password from each Secret does not count, so that a start need not wait for many checks. */
const MAX_READS_PER_CHECK = 20;
/** A Secret, the right to read it and the member's file change at different moments of an upgrade or a rotation. */
const GRACE_MS = 120_000;

interface Entry {
  /** Null if the Secret has been missing for too long, and undefined if the API has never answered. */
  password?: string | null;
  triedAtMs: number;
  /** Since when the Secret is declared, but has not been found. Null after a read that has found it. */
  missingSinceMs: number | null;
}

export class PasswordCache {
  readonly #fetch: (name: string) => Promise<string | null>;
  readonly #warn: (message: string) => void;
  #entries = new Map<string, Entry>();
  /** The first error since a check has had only answers. */
  #failure: { readonly error: Error; readonly sinceMs: number; isReported: boolean } | null = null;

  /** `fetch` resolves to null if there is no such Secret or password. */
  constructor(fetch: (name: string) => Promise<string | null>, warn: (message: string) => void) {
    this.#fetch = fetch;
    this.#warn = warn;
  }

  /**
   * Reads those of the Secrets that are due, and forgets all others. Resolves to false if the check should be skipped,
   * because a Secret is not there yet and may still come.
   */
  async refresh(names: readonly string[], nowMs: number): Promise<boolean> {
    const unread = { triedAtMs: Number.MIN_SAFE_INTEGER, missingSinceMs: nowMs };
    this.#entries = new Map(names.map(name => [name, this.#entries.get(name) ?? { ...unread }]));
    const isKnown = ({ password }: Entry): boolean => typeof password === 'string';
    const due = [...this.#entries]
      .filter(([, entry]) => !isKnown(entry) || nowMs - entry.triedAtMs >= REFRESH_AFTER_MS)
      .sort(([, a], [, b]) => Number(isKnown(a)) - Number(isKnown(b)) || a.triedAtMs - b.triedAtMs);
    try {
      let reads = 0;
      for (const [name, entry] of due) {
        const wasKnown = isKnown(entry);
        await this.#read(name, entry, nowMs);
        if ((wasKnown || !isKnown(entry)) && ++reads === MAX_READS_PER_CHECK) break;
      }
      if (due.length > 0) this.#failure = null;
    } catch (error) {
      // The first error ends the check's reads, because each further one could wait for its timeout too.
      this.#onFailure(error as Error, nowMs);
    }
    return this.#entries.values().every(entry => isKnown(entry) || nowMs - entry.missingSinceMs! >= GRACE_MS);
  }

  /** Returns the last password that was read, or null if there is no such Secret. Throws if the API has not said. */
  get(name: string): string | null {
    const password = this.#entries.get(name)?.password;
    if (password === undefined && this.#failure !== null) throw this.#failure.error;
    return password ?? null;
  }

  async #read(name: string, entry: Entry, nowMs: number): Promise<void> {
    entry.triedAtMs = nowMs;
    const password = await this.#fetch(name);
    entry.missingSinceMs = password === null ? (entry.missingSinceMs ?? nowMs) : null;
    if (entry.missingSinceMs === null || nowMs - entry.missingSinceMs >= GRACE_MS) entry.password = password;
  }

  #onFailure(error: Error, nowMs: number): void {
    const failure = (this.#failure ??= { error, sinceMs: nowMs, isReported: false });
    if (failure.isReported || nowMs - failure.sinceMs < GRACE_MS) return;
    failure.isReported = true;
    this.#warn(`The roles' Secrets cannot be read, so a new password would go unnoticed. ${error.message}`);
  }
}
