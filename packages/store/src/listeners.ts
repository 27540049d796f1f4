// Calls store listeners in isolation from each other's errors.

/**
 * Calls `notify` for each listener. An exception is logged, and affects neither the other listeners nor the caller that
 * made the change.
 */
export function notifyListeners<Listener>(listeners: Iterable<Listener>, notify: (listener: Listener) => void): void {
  for (const listener of listeners) {
    try {
      notify(listener);
    } catch (error) {
      process.stderr.write(`a listener failed: ${(error as Error).stack ?? String(error)}\n`);
    }
  }
}
