// Polling helpers for end-to-end tests.

import type { StatusDocument } from '../../packages/server/src/api/types.ts';

/** Generous, because test machines can be slow. */
const LIMIT_MS = 120_000;

/** Polls until the result is not null, and returns it. Throws after `timeoutMs`; the message includes `lastSeen()`, which describes the last observed state. */
export async function until<T>(
  what: string,
  ask: () => T | null | Promise<T | null>,
  limitMs: number = LIMIT_MS,
  lastSeen: () => string = () => '',
): Promise<T> {
  const end = performance.now() + limitMs;
  for (;;) {
    const answer = await ask();
    if (answer !== null) return answer;
    if (performance.now() > end) throw new Error(`${what} did not happen within ${limitMs} ms. ${lastSeen()}`);
    await new Promise(resolve => setTimeout(resolve, 20));
  }
}

/** Polls the sources until one of them returns a status that satisfies `matches`. */
export function untilStatus(
  what: string,
  fits: (status: StatusDocument) => boolean,
  asked: readonly (() => Promise<StatusDocument | null>)[],
  limitMs: number = LIMIT_MS,
): Promise<StatusDocument> {
  let last: StatusDocument | null = null;
  const ask = async (): Promise<StatusDocument | null> => {
    for (const status of asked) {
      const seen = await status().catch(() => null);
      if (seen !== null && fits(seen)) return seen;
      last = seen ?? last;
    }
    return null;
  };
  return until(what, ask, limitMs, () => (last === null ? 'Nobody answered.' : describeStatus(last)));
}

function describeStatus({ verdict, summary, alarms, members }: StatusDocument): string {
  const each = members.map(({ id, role, state, detail }) => `${id}: ${role}, ${state}${detail === null ? '' : ` (${detail})`}`);
  return `Last seen: ${verdict}. ${summary} ${alarms.map(({ message }) => message).join(' ')} ${each.join('; ')}`;
}
