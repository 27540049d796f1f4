// Parses the `synchronous_standby_names` string of an agent action into the structured form that is used to configure
// the server.

import type { SynchronousStandbyNames } from '../../postgres/index.ts';

/**
 * Parses a value of `synchronous_standby_names` in the form that `decideNextActions` produces.
 *
 * @throws RangeError for any other form.
 */
export function parseSynchronousStandbyNames(value: string): SynchronousStandbyNames {
  if (value === '') return { kind: 'none' };
  const match = /^ANY (\d+) \(([a-z0-9_, ]+)\)$/.exec(value);
  if (!match) throw new RangeError(`not synchronous names of ours: ${JSON.stringify(value)}`);
  const names = match[2]!.split(',').map(name => name.trim());
  if (names.length === 1 && names[0] === 'understudy_nobody') return { kind: 'blocked' };
  return { kind: 'quorum', acks: Number(match[1]), names };
}
