// Tells the user what a waiting command is waiting for, and what has failed meanwhile.

import type { StatusDocument } from '../../api/types.ts';
import { listLastErrors } from '../../status/lasting-failure.ts';
import type { Terminal } from '../context/terminal.ts';
import type { ApiClient } from './api-client.ts';

const INTERVAL_MS = 10_000;

/**
 * Returns a function that takes the cluster's status at any rate. At intervals it prints what the members are doing,
 * their last errors and the alarms, except for the lines that were true the last time too.
 */
export function createWaitReporter(terminal: Terminal): (status: StatusDocument | null) => void {
  let printedAtMs = performance.now();
  let previous: readonly string[] = [];
  return status => {
    if (status === null || performance.now() - printedAtMs < INTERVAL_MS) return;
    printedAtMs = performance.now();
    const lines = [
      ...status.members.flatMap(({ id, detail }) => (detail === null ? [] : `${id}: ${detail}`)),
      ...listLastErrors(status),
      // The advice is left out, because the running command may be what it advises.
      ...status.alarms.map(({ message }) => message.replace(/ What to do: .*/s, '')),
    ];
    for (const line of lines) if (!previous.includes(line)) terminal.err(`${line}\n`);
    previous = lines;
  };
}

/** Returns the result of `operation`, and reports as `createWaitReporter` does until then. */
export async function reportWhileWaiting<T>(terminal: Terminal, client: ApiClient, operation: Promise<T>): Promise<T> {
  const report = createWaitReporter(terminal);
  const timer = setInterval(() => void client.status().then(report, () => undefined), INTERVAL_MS / 4);
  return await operation.finally(() => clearInterval(timer));
}
