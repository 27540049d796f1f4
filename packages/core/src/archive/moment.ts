// Parses and formats recovery targets: the point in time or LSN to which a cluster is restored.

import { formatLsn, type Lsn, parseLsn } from '../cluster/index.ts';

/** The point in a cluster's history at which point-in-time recovery stops. */
export type Moment =
  /** Replay everything in the archive. */
  | { readonly kind: 'newest' }
  /** Replay every transaction that had committed by this time. */
  | { readonly kind: 'time'; readonly atMs: number /** Microseconds in addition to `atMs`. */; readonly microseconds: number }
  /** Replay all WAL before this LSN. */
  | { readonly kind: 'lsn'; readonly lsn: Lsn };

export type MomentResult = { readonly ok: true; readonly moment: Moment } | { readonly ok: false; readonly why: string };

/** Returns the offset of the machine's local time zone at the given time, in milliseconds east of UTC. */
export type LocalOffset = (atMs: number) => number;

const AGO = /^(\d{1,6})\s*(s|sec|seconds?|m|min|minutes?|h|hours?|d|days?)[\s-]ago$/i;
const UNITS_MS: Readonly<Record<string, number>> = { s: 1000, m: 60_000, h: 3_600_000, d: 86_400_000 };
const TIME = /^(\d{4})-(\d\d)-(\d\d)[T\s]+(\d\d):(\d\d)(?::(\d\d)(?:[.,](\d{1,6}))?)?\s*(Z|UTC|[+-]\d\d(?::?\d\d)?)?$/i;
const HOUR_MS = 3_600_000;

/**
 * Parses a recovery target as an operator writes it: `2026-12-17 15:04:05` in this machine's time zone, the same with `Z` or `+01:00`, `10m-ago`, an LSN, or `latest`.
 *
 * A local time that is ambiguous or does not exist because of a daylight saving change is rejected, since a guess could be off by an hour.
 */
export function parseMoment(text: string, nowMs: number, offsetAt: LocalOffset): MomentResult {
  const said = text.trim();
  if (/^(latest|newest|now)$/i.test(said)) return { ok: true, moment: { kind: 'newest' } };
  const ago = AGO.exec(said);
  if (ago) return at(nowMs - Number(ago[1]) * (UNITS_MS[ago[2]!.charAt(0).toLowerCase()] as number), 0);
  if (/^[0-9a-f]{1,8}\/[0-9a-f]{1,8}$/i.test(said)) return { ok: true, moment: { kind: 'lsn', lsn: parseLsn(said) } };
  const match = TIME.exec(said);
  if (!match)
    return refuse("is not a time; write '2026-12-17 15:04:05', '2026-12-17T15:04:05Z', '10m-ago', an LSN such as 0/3000060, or 'latest'");
  return readTime(match, offsetAt);
}

function readTime(match: RegExpExecArray, offsetAt: LocalOffset): MomentResult {
  const [year, month, day, hour, minute, second] = match.slice(1, 7).map(part => Number(part ?? 0)) as [
    number,
    number,
    number,
    number,
    number,
    number,
  ];
  const micros = Number((match[7] ?? '').padEnd(6, '0'));
  const wallMs = Date.UTC(year, month - 1, day, hour, minute, second, Math.floor(micros / 1000));
  const back = new Date(wallMs);
  if (back.getUTCMonth() !== month - 1 || back.getUTCDate() !== day || back.getUTCHours() !== hour || minute > 59 || second > 59)
    return refuse('is a date or a time that does not exist');
  const zone = match[8];
  if (zone !== undefined) return at(wallMs - zoneMs(zone), micros % 1000);
  const offsets = new Set([-24, -3, 0, 3, 24].map(hours => offsetAt(wallMs + hours * HOUR_MS)));
  const meant = [...offsets].map(offset => wallMs - offset).filter(atMs => atMs + offsetAt(atMs) === wallMs);
  if (meant.length === 1) return at(meant[0]!, micros % 1000);
  const times = meant.toSorted((a, b) => a - b).map(atMs => new Date(atMs).toISOString());
  return meant.length === 0
    ? refuse('does not exist in local time, because daylight saving time started. Write it in UTC, with a Z at the end')
    : refuse(`exists twice in local time, because daylight saving time ended: write ${times.join(' or ')}`);
}

function zoneMs(zone: string): number {
  const match = /^([+-])(\d\d):?(\d\d)?$/.exec(zone);
  if (!match) return 0;
  return (match[1] === '-' ? -1 : 1) * (Number(match[2]) * HOUR_MS + Number(match[3] ?? 0) * 60_000);
}

function at(atMs: number, microseconds: number): MomentResult {
  return { ok: true, moment: { kind: 'time', atMs, microseconds } };
}

function refuse(why: string): MomentResult {
  return { ok: false, why };
}

/** Formats a target so that `parseRecoveryTarget` reads back the same value at any later time and in any time zone. */
export function exactText(moment: Moment): string {
  switch (moment.kind) {
    case 'newest':
      return 'latest';
    case 'time':
      return momentText(moment);
    case 'lsn':
      return formatLsn(moment.lsn);
    default:
      return moment satisfies never;
  }
}

/** Formats a time target in UTC with microseconds, as recovery_target_time accepts it. */
export function momentText({ atMs, microseconds }: Extract<Moment, { kind: 'time' }>): string {
  return `${new Date(atMs).toISOString().replace('T', ' ').slice(0, -1)}${String(microseconds).padStart(3, '0')}+00`;
}
