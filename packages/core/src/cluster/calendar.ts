// Calendar periods for long retention, and the time of day at which base backups begin.

export const RETENTION_PERIODS = ['weekly', 'monthly', 'yearly'] as const;
export type RetentionPeriod = (typeof RETENTION_PERIODS)[number];
export type PeriodCounts = Readonly<Record<RetentionPeriod, number>>;

const DAY_MS = 86_400_000;
/** 1970-01-01 was a Thursday. */
const FIRST_MONDAY_MS = 4 * DAY_MS;

/** Numbers the weeks, months or years, in UTC. A week begins on Monday. */
export function getPeriodNumber(period: RetentionPeriod, atMs: number): number {
  if (period === 'weekly') return Math.floor((atMs - FIRST_MONDAY_MS) / (7 * DAY_MS));
  const date = new Date(atMs);
  return period === 'yearly' ? date.getUTCFullYear() : date.getUTCFullYear() * 12 + date.getUTCMonth();
}

export function getPeriodStartMs(period: RetentionPeriod, number: number): number {
  if (period === 'weekly') return FIRST_MONDAY_MS + number * 7 * DAY_MS;
  return period === 'yearly' ? Date.UTC(number, 0) : Date.UTC(Math.floor(number / 12), number % 12);
}

export interface TimeOfDay {
  /** Since midnight, on the zone's clock. */
  readonly ms: number;
  /** An IANA name. */
  readonly zone: string;
}

/** Parses `02:30`, which means UTC, or `02:30 Europe/Berlin`. Returns null for any other text. */
export function parseTimeOfDay(text: string): TimeOfDay | null {
  const [, hours, minutes, zone = 'UTC'] = /^([01]?\d|2[0-3]):([0-5]\d)(?: +(\S+))?$/.exec(text) ?? [];
  if (minutes === undefined) return null;
  try {
    toZoneClockMs(0, zone);
  } catch {
    return null;
  }
  return { ms: (Number(hours) * 60 + Number(minutes)) * 60_000, zone };
}

/** Returns what the zone's clock shows, as if that were UTC. Throws RangeError for an unknown zone. */
function toZoneClockMs(atMs: number, timeZone: string): number {
  const parts = new Intl.DateTimeFormat('en', { timeZone, timeZoneName: 'longOffset' }).formatToParts(atMs);
  const [, sign, hours = 0, minutes = 0] = /([+-])(\d+):(\d+)/.exec(parts.at(-1)!.value) ?? [];
  return atMs + (sign === '-' ? -1 : 1) * (Number(hours) * 60 + Number(minutes)) * 60_000;
}

/**
 * Returns true if a scheduled time lies after `lastMs`, and not after `nowMs`. The schedule has `time` on each day, and
 * the multiples of a shorter interval after it. A longer interval is rounded to whole days.
 */
export function hasScheduledTimePassed(time: TimeOfDay, intervalMs: number, lastMs: number, nowMs: number): boolean {
  const [last, now] = [lastMs, nowMs].map(atMs => toZoneClockMs(atMs, time.zone) - time.ms) as [number, number];
  const days = Math.floor(now / DAY_MS) - Math.floor(last / DAY_MS);
  if (days !== 0) return days >= Math.max(1, Math.round(intervalMs / DAY_MS));
  return Math.floor((now % DAY_MS) / intervalMs) > Math.floor((last % DAY_MS) / intervalMs);
}
