// Sends signals to benchmark processes that may already have exited.

/** Sends a signal to each process, ignoring those that no longer exist. */
export function sendSignal(name: NodeJS.Signals, pids: readonly number[]): void {
  for (const pid of pids) {
    try {
      process.kill(pid, name);
    } catch {
      // The process has already exited.
    }
  }
}
