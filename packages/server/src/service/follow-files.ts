// Polls files that may be replaced while in use, such as certificates and secrets, and applies their new content.

/** The same interval at which PostgreSQL's own certificate is checked. */
const LOOK_INTERVAL_MS = 10_000;

/** Callbacks for reading and applying a set of watched files. */
export interface FollowedFiles<Texts extends object> {
  /** Returns the current content. Throws if a file cannot be read. */
  read(): Texts;
  /** Puts new content into use. If that is not possible, it must throw and change nothing. */
  take(texts: Texts): void | Promise<void>;
  /** Called once for each distinct reason why changed files are not in use. They are retried at every poll. */
  warn(why: string): void;
  readonly intervalMs?: number;
}

/** Polls the files and applies their content whenever it differs from the content in use. Returns a function that stops polling. */
export function followFiles<Texts extends object>(inUse: Texts, { read, take, warn, intervalMs }: FollowedFiles<Texts>): () => void {
  let last = JSON.stringify(inUse);
  let told = '';
  let isTaking = false;
  const look = async (): Promise<void> => {
    if (isTaking) return;
    isTaking = true;
    try {
      const texts = read();
      const now = JSON.stringify(texts);
      if (now !== last) await take(texts);
      last = now;
      told = '';
    } catch (error) {
      const why = (error as Error).message;
      if (why !== told) warn(why);
      told = why;
    } finally {
      isTaking = false;
    }
  };
  const timer = setInterval(() => void look(), intervalMs ?? LOOK_INTERVAL_MS);
  timer.unref();
  return () => clearInterval(timer);
}
