// Parses and formats recovery targets: the point in time or LSN to which a cluster is restored.

import { formatLsn, type Lsn, parseLsn } from '../cluster/index.ts';

/** The point in a cluster's history at which point-in-time recovery stops. */
export type RecoveryTarget =
  /** Replay everything in the archive. */
  | { readonly kind: 'newest' }
  /** Replay every transaction that had committed by this time. */
  | {
      readonly kind: 'time';
      readonly atMs: number /** The sub-millisecond part of the time: 0 to 999 microseconds, added to `atMs`. */;
      readonly microseconds: number;
    }
  /** Replay all WAL before this LSN. */
  | { readonly kind: 'lsn'; readonly lsn: Lsn }
  /** Replay to the end of this base backup. `atMs` is when it began. */
  | { readonly kind: 'backup'; readonly id: string; readonly atMs: number };

export type RecoveryTargetParseResult =
  { readonly ok: true; readonly target: RecoveryTarget } | { readonly ok: false; readonly reason: string };

/** Returns the offset of the machine's local time zone at the given time, in milliseconds east of UTC. */
export type UtcOffsetLookup = (atMs: number) => number;

const RELATIVE_TIME_PATTERN = /^(\d{1,6})\s*(s|sec|seconds?|m|min|minutes?|h|hours?|d|days?)[\s-]ago$/i;
const UNITS_MS: Readonly<Record<string, number>> = { s: 1000, m: 60_000, h: 3_600_000, d: 86_400_000 };
const TIMESTAMP_PATTERN =
  /^(\d{4})-(\d\d)-(\d\d)[T\s]+(\d\d):(\d\d)(?::(\d\d)(?:[.,](\d{1,6}))?)?\s*(Z|UTC|[+-]\d\d(?::?\d\d)?)?$/i;
/** See `formatBackupId`. */
const BACKUP_ID_PATTERN = /^(\d{4})(\d\d)(\d\dT\d\d)(\d\d)(\d\d\.\d{3}Z)(?:-manual)?$/;
const HOUR_MS = 3_600_000;

/**
 * Parses a recovery target as an operator writes it: `2026-12-17 15:04:05` in this machine's time zone, the same with
 * `Z` or `+01:00`, `10m-ago`, an LSN, the ID of a base backup, or `latest`.
 *
 * A local time that is ambiguous or does not exist because of a daylight saving change is rejected, since a guess could
 * be off by an hour.
 */
export function parseRecoveryTarget(
  text: string,
  nowMs: number,
  getUtcOffset: UtcOffsetLookup,
): RecoveryTargetParseResult {
  const trimmed = text.trim();
  if (/^(latest|newest|now)$/i.test(trimmed)) return { ok: true, target: { kind: 'newest' } };
  const relativeMatch = RELATIVE_TIME_PATTERN.exec(trimmed);
  if (relativeMatch)
    return timeTarget(
      nowMs - Number(relativeMatch[1]) * (UNITS_MS[relativeMatch[2]!.charAt(0).toLowerCase()] as number),
      0,
    );
  if (/^[0-9a-f]{1,8}\/[0-9a-f]{1,8}$/i.test(trimmed))
    return { ok: true, target: { kind: 'lsn', lsn: parseLsn(trimmed) } };
  if (BACKUP_ID_PATTERN.test(trimmed))
    return { ok: true, target: { kind: 'backup', id: trimmed, atMs: getBackupStartMs(trimmed) } };
  const match = TIMESTAMP_PATTERN.exec(trimmed);
  if (!match)
    return parseFailure(
      "is not a time; write '2026-12-17 15:04:05', '2026-12-17T15:04:05Z', '10m-ago', an LSN such as 0/3000060, the ID of a backup, or 'latest'",
    );
  return parseTimestamp(match, getUtcOffset);
}

/** Returns the time in a backup's ID, in Unix milliseconds. */
export const getBackupStartMs = (id: string): number => Date.parse(id.replace(BACKUP_ID_PATTERN, '$1-$2-$3:$4:$5'));

function parseTimestamp(match: RegExpExecArray, getUtcOffset: UtcOffsetLookup): RecoveryTargetParseResult {
  const parts = match.slice(1, 7).map(part => Number(part ?? 0));
  const [year = 0, month = 0, day = 0, hour = 0, minute = 0, second = 0] = parts;
  const micros = Number((match[7] ?? '').padEnd(6, '0'));
  const wallMs = Date.UTC(year, month - 1, day, hour, minute, second, Math.floor(micros / 1000));
  const roundTrip = new Date(wallMs);
  if (
    roundTrip.getUTCMonth() !== month - 1 ||
    roundTrip.getUTCDate() !== day ||
    roundTrip.getUTCHours() !== hour ||
    minute > 59 ||
    second > 59
  )
    return parseFailure('is a date or a time that does not exist');
  const zone = match[8];
  if (zone !== undefined) return timeTarget(wallMs - parseZoneOffsetMs(zone), micros % 1000);
  const offsets = new Set([-24, -3, 0, 3, 24].map(hours => getUtcOffset(wallMs + hours * HOUR_MS)));
  const candidates = [...offsets].map(offset => wallMs - offset).filter(atMs => atMs + getUtcOffset(atMs) === wallMs);
  if (candidates.length === 1) return timeTarget(candidates[0]!, micros % 1000);
  const times = candidates.toSorted((a, b) => a - b).map(atMs => new Date(atMs).toISOString());
  return candidates.length === 0
    ? parseFailure(
        'does not exist in local time, because daylight saving time started. Write it in UTC, with a Z at the end',
      )
    : parseFailure(`exists twice in local time, because daylight saving time ended: write ${times.join(' or ')}`);
}

function parseZoneOffsetMs(zone: string): number {
  const match = /^([+-])(\d\d):?(\d\d)?$/.exec(zone);
  if (!match) return 0;
  return (match[1] === '-' ? -1 : 1) * (Number(match[2]) * HOUR_MS + Number(match[3] ?? 0) * 60_000);
}

function timeTarget(atMs: number, microseconds: number): RecoveryTargetParseResult {
  return { ok: true, target: { kind: 'time', atMs, microseconds } };
}

function parseFailure(reason: string): RecoveryTargetParseResult {
  return { ok: false, reason };
}

/** Formats a target so that `parseRecoveryTarget` reads back the same value at any later time and in any time zone. */
export function formatRecoveryTarget(target: RecoveryTarget): string {
  switch (target.kind) {
    case 'newest':
      return 'latest';
    case 'time':
      return formatRecoveryTargetTime(target);
    case 'lsn':
      return formatLsn(target.lsn);
    case 'backup':
      return target.id;
    default:
      return target satisfies never;
  }
}

/** Formats a time target in UTC with microseconds, as recovery_target_time accepts it. */
export function formatRecoveryTargetTime({ atMs, microseconds }: Extract<RecoveryTarget, { kind: 'time' }>): string {
  return `${new Date(atMs).toISOString().replace('T', ' ').slice(0, -1)}${String(microseconds).padStart(3, '0')}+00`;
}
