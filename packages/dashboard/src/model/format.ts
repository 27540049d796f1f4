// Formats sizes, durations, rates and times for display.

export { classifyTrigger, formatBytes, pluralize } from '@understudy/core/cluster';

/** Formats a duration: `0.25 ms`, `7 ms`, `1.25 s`, `2 min 5 s`, `3 h 20 min`. */
export function formatDuration(ms: number): string {
  if (ms > 0 && ms < 1) return `${ms.toPrecision(2)} ms`;
  if (ms < 1000) return `${Math.round(ms)} ms`;
  if (ms < 60_000) return `${(ms / 1000).toFixed(ms < 10_000 ? 2 : 1)} s`;
  const seconds = Math.floor(ms / 1000);
  if (seconds < 3600) return `${Math.floor(seconds / 60)} min ${seconds % 60} s`;
  const minutes = Math.floor(seconds / 60);
  return minutes < 1440
    ? `${Math.floor(minutes / 60)} h ${minutes % 60} min`
    : `${Math.floor(minutes / 1440)} d ${Math.floor((minutes % 1440) / 60)} h`;
}

/** Formats a rate per second. An unknown rate (null) is shown as a dash. */
export function formatRate(perSecond: number | null): string {
  if (perSecond === null) return '–';
  if (perSecond > 0 && perSecond < 10) return perSecond.toFixed(1).replace('.0', '');
  return formatCount(perSecond);
}

/** Formats an integer with thousands separators: `12,345`. */
export function formatCount(count: number): string {
  return Math.round(count).toLocaleString('en-US');
}

/** Formats a fraction between 0 and 1 as a percentage. A fraction below 1 is never rounded up to 100 %. */
export function formatPercent(fraction: number): string {
  if (fraction > 0.99 && fraction < 1) return `${(Math.floor(fraction * 1000) / 10).toFixed(1)} %`;
  return `${Math.round(fraction * 100)} %`;
}

/** Formats a time of day in the user's time zone: `14:03:07`, optionally with milliseconds. */
export function formatTimeOfDay(atMs: number, precision: 'seconds' | 'milliseconds' = 'seconds'): string {
  const at = new Date(atMs);
  const time = [at.getHours(), at.getMinutes(), at.getSeconds()].map(part => String(part).padStart(2, '0')).join(':');
  return precision === 'seconds' ? time : `${time}.${String(at.getMilliseconds()).padStart(3, '0')}`;
}

function formatDate(atMs: number): string {
  return new Date(atMs - new Date(atMs).getTimezoneOffset() * 60_000).toISOString().slice(0, 10);
}

/** Returns the user's time zone at that time: `UTC` or `+01:00`. */
export function formatZone(atMs: number): string {
  const minutes = -new Date(atMs).getTimezoneOffset();
  const offset = new Date(Math.abs(minutes) * 60_000).toISOString().slice(11, 16);
  return minutes === 0 ? 'UTC' : `${minutes < 0 ? '-' : '+'}${offset}`;
}

/** Formats a time as the commands print and accept it: `2027-01-09 14:03:07 +01:00`. */
export function formatZonedTime(atMs: number): string {
  return `${formatDate(atMs)} ${formatTimeOfDay(atMs)} ${formatZone(atMs)}`;
}

/** Formats the time of an entry in a list, with its date unless that is today's. */
export function formatEntryTime(atMs: number, nowMs: number): string {
  const date = formatDate(atMs);
  return `${date === formatDate(nowMs) ? '' : `${date} `}${formatTimeOfDay(atMs, 'milliseconds')}`;
}

/** Joins names as in a sentence: `n2`, `n2 and n3`, `n2, n3 and n4`. */
export function formatList(names: readonly string[]): string {
  if (names.length < 2) return names[0] ?? '';
  return `${names.slice(0, -1).join(', ')} and ${names.at(-1)}`;
}

/** An unknown lag must not look like none. */
export const formatLagTime = (ms: number | null): string => (ms === null ? '–' : formatDuration(ms));
