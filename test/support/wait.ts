// Waits for a condition in a test.

import { setTimeout as pause } from 'node:timers/promises';
import type { StatusDocument } from '../../packages/server/src/api/types.ts';

/** Generous, because test machines can be slow, but shorter than the timeout of an integration test. */
const DEFAULT_TIMEOUT_MS = 100_000;
const MAX_STATUS_BACKOFF_MS = 150;

type Truthy<T> = Exclude<T, false | null | undefined>;

/**
 * Polls until the result is truthy, and returns it. Throws after `timeoutMs`; the message includes `lastSeen()`,
 * which describes the last observed state.
 */
export async function until<T>(
  description: string,
  poll: () => T | Promise<T>,
  timeoutMs: number = DEFAULT_TIMEOUT_MS,
  lastSeen: () => string = () => '',
): Promise<Truthy<T>> {
  const end = performance.now() + timeoutMs;
  for (;;) {
    const result = await poll();
    if (result) return result as Truthy<T>;
    if (performance.now() > end) throw new Error(`not within ${timeoutMs} ms: ${description}. ${lastSeen()}`);
    await new Promise(resolve => setTimeout(resolve, 20));
  }
}

/** Polls the sources until one of them returns a status that satisfies `matches`. */
export function untilStatus(
  description: string,
  matches: (status: StatusDocument) => boolean,
  sources: readonly (() => Promise<StatusDocument | null>)[],
  timeoutMs: number = DEFAULT_TIMEOUT_MS,
): Promise<StatusDocument> {
  let last: StatusDocument | null = null;
  const startedAtMs = performance.now();
  const poll = async (): Promise<StatusDocument | null> => {
    // A status is costly, so a long wait backs off and leaves the cores to the cluster.
    await pause(Math.min((performance.now() - startedAtMs) / 20, MAX_STATUS_BACKOFF_MS));
    for (const status of sources) {
      const seen = await status().catch(() => null);
      if (seen !== null && matches(seen)) return seen;
      last = seen ?? last;
    }
    return null;
  };
  return until(description, poll, timeoutMs, () => (last === null ? 'No status was received.' : describeStatus(last)));
}

function describeStatus({ verdict, summary, alarms, members }: StatusDocument): string {
  const each = members.map(
    ({ id, role, state, detail }) => `${id}: ${role}, ${state}${detail === null ? '' : ` (${detail})`}`,
  );
  return `Last seen: ${verdict}. ${summary} ${alarms.map(({ message }) => message).join(' ')} ${each.join('; ')}`;
}
