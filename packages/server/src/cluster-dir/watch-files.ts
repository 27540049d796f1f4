// Polls files that may be replaced while in use, such as certificates and secrets, and applies their new content.

/** The default polling interval. The PostgreSQL server's certificate files are checked at the same interval. */
const POLL_INTERVAL_MS = 10_000;

/** Callbacks for reading and applying a set of watched files. */
export interface FileWatchCallbacks<Content extends object> {
  /** Returns the current content. Throws if a file cannot be read. */
  read(): Promise<Content>;
  /** Puts new content into use. If the content cannot be used, this callback must throw and change nothing. */
  apply(content: Content): void | Promise<void>;
  /**
   * Called when reading or applying the files fails, unless the previous poll failed with the same message. Every poll
   * tries again.
   */
  warn(reason: string): void;
  readonly intervalMs?: number;
}

/**
 * Polls the files and applies their content whenever it differs from the content in use. Returns a function that stops
 * polling.
 */
export function watchFiles<Content extends object>(
  initialContent: Content,
  { read, apply, warn, intervalMs }: FileWatchCallbacks<Content>,
): () => void {
  let appliedJson = JSON.stringify(initialContent);
  let lastWarning = '';
  let isApplying = false;
  const check = async (): Promise<void> => {
    if (isApplying) return;
    isApplying = true;
    try {
      const content = await read();
      const currentJson = JSON.stringify(content);
      if (currentJson !== appliedJson) await apply(content);
      appliedJson = currentJson;
      lastWarning = '';
    } catch (error) {
      const reason = (error as Error).message;
      if (reason !== lastWarning) warn(reason);
      lastWarning = reason;
    } finally {
      isApplying = false;
    }
  };
  const timer = setInterval(() => void check(), intervalMs ?? POLL_INTERVAL_MS);
  timer.unref();
  return () => clearInterval(timer);
}
