// Parses and formats durations such as `30s` or `7d`, and formats points in time.

const UNITS_MS: Readonly<Record<string, number>> = { ms: 1, s: 1000, min: 60_000, h: 3_600_000, d: 86_400_000 };

/**
 * Parses a duration such as 30s, 15min or 1h into milliseconds. Returns null for anything else, including a number
 * without a unit.
 */
export function parseDuration(text: string): number | null {
  const [, count, unit = ''] = /^(\d{1,9})\s*(ms|s|min|h|d)$/.exec(text.trim()) ?? [];
  const unitMs = UNITS_MS[unit];
  return unitMs === undefined ? null : Number(count) * unitMs;
}

/** Formats a duration for display, in the largest unit that gives a whole number. */
export function formatDuration(ms: number): string {
  const [unit, size] = Object.entries(UNITS_MS).findLast(([, unitMs]) => ms % unitMs === 0) ?? ['ms', 1];
  return ms === 0 ? '0 s' : `${ms / size} ${unit}`;
}

/** Formats a measured duration with the precision that a reader needs: `120 ms`, `1.5 s`, `42 s`, `3 min`. */
export function formatMeasuredDuration(ms: number): string {
  if (ms < 1000) return `${Math.round(ms)} ms`;
  if (ms < 10_000) return `${(ms / 1000).toFixed(1)} s`;
  return ms < 120_000 ? `${Math.round(ms / 1000)} s` : `${Math.round(ms / 60_000)} min`;
}

/** Formats Unix milliseconds in ISO 8601, in UTC. */
export function formatIsoTime(atMs: number): string {
  return new Date(atMs).toISOString();
}

/** Exponential backoff: returns `minMs`, doubled for each earlier attempt, and at most `maxMs`. */
export function backoffMs(earlierAttempts: number, minMs: number, maxMs: number): number {
  // The limit on the exponent avoids 0 * Infinity.
  return Math.min(maxMs, minMs * 2 ** Math.min(earlierAttempts, 64));
}
