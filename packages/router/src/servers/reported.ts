// Interned sets of the parameters that a server reports with ParameterStatus.

/** Parameter values reported through ParameterStatus messages, by name. */
export type Reported = ReadonlyMap<string, string>;

/** Maximum number of distinct sets that are interned, so that clients and backends with equal values share one object. */
const MAX_SHARED = 1_000;
const shared = new Map<string, Reported>();

export const NOTHING_REPORTED: Reported = new Map();

/** Returns `before` with the changes applied, as the same object for equal content. `in_hot_standby` is always `off`, because a client of the router can always write. */
export function reportedParameters(before: Reported, news: Iterable<readonly [name: string, value: string]>): Reported {
  const values = new Map(before);
  for (const [name, value] of news) values.set(name, name === 'in_hot_standby' ? 'off' : value);
  const signature = JSON.stringify([...values].sort(([a], [b]) => (a < b ? -1 : 1)));
  const found = shared.get(signature);
  if (found !== undefined) return found;
  if (shared.size >= MAX_SHARED) shared.clear();
  shared.set(signature, values);
  return values;
}
