// Compares two setups in alternating rounds, so that warming caches and other load on the machine affect both alike.

export type Setup = 'baseline' | 'changed';

/** The order is A B B A A B …, in which a steady drift favors neither setup, and few changes of setup are needed. */
const ROUNDS: readonly Setup[] = [0, 1, 1, 0, 0, 1, 1, 0, 0, 1].map(side => (side === 0 ? 'baseline' : 'changed'));
/** A smaller relative difference between the medians counts as none. */
const MIN_DIFFERENCE = 0.05;

/** Calls `measure` five times for each setup. The first round is the baseline, and the last one the changed setup. */
export async function measureInRounds<T>(
  measure: (setup: Setup) => Promise<T>,
): Promise<Readonly<Record<Setup, readonly T[]>>> {
  const results: Record<Setup, T[]> = { baseline: [], changed: [] };
  for (const setup of ROUNDS) results[setup].push(await measure(setup));
  return results;
}

/** The rate of each round, per second. */
export type RoundRates = Readonly<Record<Setup, readonly number[]>>;

/** Says how the changed setup compares with the baseline. A difference counts only if every round shows it. */
export function compareRates({ baseline, changed }: RoundRates): 'higher' | 'lower' | 'unclear' {
  if (Math.abs(median(changed) - median(baseline)) <= MIN_DIFFERENCE * median(baseline)) return 'unclear';
  if (Math.min(...changed) > Math.max(...baseline)) return 'higher';
  return Math.max(...changed) < Math.min(...baseline) ? 'lower' : 'unclear';
}

/** Returns a text such as `333 writes/s (5 rounds, 290 to 351)`. The first number is the median. */
export function formatRates(rates: readonly number[], unit: string): string {
  const [min, max] = [Math.round(Math.min(...rates)), Math.round(Math.max(...rates))];
  return `${median(rates)} ${unit}/s (${rates.length} rounds, ${min} to ${max})`;
}

/** Returns the median, rounded to a whole number. */
function median(values: readonly number[]): number {
  return Math.round(values.toSorted((a, b) => a - b)[values.length >> 1] ?? 0);
}
