// Validates Understudy's configuration, with a zod schema that is built from the table of settings.

import { EXTENSION_FUNCTION_KEY, FUNCTION_BEHAVIORS } from '@understudy/sql/extensions';
import * as z from 'zod';
import { parseArchiveAddress } from '../cluster/archive-address.ts';
import { parseBytes } from '../cluster/bytes.ts';
import { parseTimeOfDay } from '../cluster/calendar.ts';
import { findClosestName } from '../cluster/did-you-mean.ts';
import { parseDuration } from '../cluster/duration.ts';
import { LOG_LEVELS } from '../cluster/event-levels.ts';
import { type FailoverProfile, PROFILE_LEASES_MS } from '../cluster/failover-config.ts';
import { isMemberId, MAX_APPLY_DELAY_MS } from '../cluster/member.ts';
import {
  MAX_POSTGRES_SETTING_COUNT,
  normalizePostgresSettings,
  validatePostgresSetting,
} from '../cluster/postgres-settings.ts';
import { findMisplacedSetting } from '../cluster/setting-names.ts';
import {
  CONSISTENCY_LEVELS,
  getSetting,
  SETTING_KEYS,
  SETTINGS,
  type SettingKey,
  type SettingRange,
  type Settings,
  type SettingTypes,
  withSettings,
} from '../cluster/settings.ts';
import { SETTINGS_TABLE } from '../cluster/settings-table.ts';
import { parseSourceConninfo } from '../cluster/standby.ts';

const formatRange = ({ min, max, zero }: SettingRange): string => `${min} to ${max}${zero ? ', or 0 for never' : ''}`;

/**
 * An integer in a range. Also accepts digits as a string, which is how environment variables and quoted YAML carry
 * numbers.
 */
function integerIn(range: SettingRange): z.ZodType<number> {
  const isInRange = (value: number): boolean =>
    Number.isInteger(value) && ((value >= range.min && value <= range.max) || (value === 0 && 'zero' in range));
  const error = (issue: { readonly input?: unknown }): string =>
    `must be a whole number from ${formatRange(range)}${formatActualValue(issue.input)}`;
  return z.preprocess(
    value => (typeof value === 'string' && /^\d{1,15}$/.test(value.trim()) ? Number(value) : value),
    z.number({ error }).refine(isInRange, { error }),
  );
}

function isAddress(text: string): boolean {
  const [address, port = '1'] = /^(?:\[[\da-fA-F:.]+\]|[\w.-]+)(?::(\d+))?$/.exec(text) ?? [];
  return address !== undefined && Number(port) >= 1 && Number(port) <= 65_535;
}

const byteSize: z.ZodType<number> = z.preprocess(
  value => (typeof value === 'string' ? (parseBytes(value) ?? value) : value),
  z.number('must be a size such as 16MB').int('must be a size such as 16MB').min(0, 'must not be negative'),
);

function oneOf<const T extends readonly string[]>(values: T): z.ZodType<T[number]> {
  return z.enum(values, {
    error: ({ input }) => {
      const suggestion = typeof input === 'string' ? findClosestName(input, values) : null;
      return `must be one of ${values.join(', ')}${formatActualValue(input)}${suggestion === null ? '' : ` (did you mean ${suggestion}?)`}`;
    },
  });
}

/** Formats the rejected value, truncated, as the end of an error message. */
function formatActualValue(input: unknown): string {
  return typeof input === 'string' || typeof input === 'number' ? `, not ${JSON.stringify(input).slice(0, 40)}` : '';
}

/** A YAML list, or comma-separated values in an environment variable. */
const listOf = (values: z.ZodType<string>, noun: string, maxLength: number) =>
  z.preprocess(
    value => (typeof value === 'string' ? splitList(value) : value),
    z.array(values, `must be a list of ${noun}`).max(maxLength, 'is too long'),
  );

/** Accepts a YAML map, or comma-separated `name=value` pairs from an environment variable. */
const toMap = (value: unknown): unknown =>
  typeof value === 'string' ? Object.fromEntries(splitList(value).map(word => word.split('=', 2))) : value;

const text = (noun: string): z.ZodString => z.string(`must be ${noun}`).min(1, 'must not be empty');

const nameMap = <Value>(values: z.ZodType<Value>, noun: string) =>
  z.preprocess(toMap, z.record(text('a name').max(63, 'is too long'), values, `must be a map of names to ${noun}`));

/** A YAML map, or comma-separated `name=value` pairs in an environment variable. */
const postgres = z.preprocess(
  value => {
    const map = typeof value === 'string' ? Object.fromEntries(splitList(value).map(parseAssignment)) : value;
    return typeof map === 'object' && map !== null && !Array.isArray(map)
      ? normalizePostgresSettings(map as Record<string, unknown>)
      : map;
  },
  z
    .record(z.string(), z.string('must be a string, a number, on or off'), 'must be a map of names to values')
    .superRefine((map, context) => {
      const entries = Object.entries(map);
      if (entries.length > MAX_POSTGRES_SETTING_COUNT)
        context.addIssue({ code: 'custom', message: `has more than ${MAX_POSTGRES_SETTING_COUNT} settings` });
      for (const [name, value] of entries) {
        const problem = findMisplacedSetting(name) ?? validatePostgresSetting(name, value);
        if (problem !== null) context.addIssue({ code: 'custom', message: problem, path: [name] });
      }
    }),
);

const parseAssignment = (text: string): readonly [string, string] => {
  const equalsIndex = text.indexOf('=');
  return equalsIndex === -1
    ? [text.trim(), '']
    : [text.slice(0, equalsIndex).trim(), text.slice(equalsIndex + 1).trim()];
};

const splitList = (text: string): string[] =>
  text
    .split(',')
    .map(word => word.trim())
    .filter(word => word !== '');

const TIME_OF_DAY_ERROR = 'must be a time of day such as 02:30, which is in UTC, or 02:30 Europe/Berlin';

/** A duration of at least `min`. Long unit names are normalized: `7 days` becomes `7d`. */
const duration = (min: string): z.ZodType<string> => {
  const error = `must be a time such as 7d or 12h, and at least ${min}`;
  return z.preprocess(
    value =>
      typeof value === 'string'
        ? value.trim().replace(/\s*(d|h|min)[a-z]*$/i, (_, unit: string) => unit.toLowerCase())
        : value,
    z.string(error).refine(text => (parseDuration(text) ?? 0) >= parseDuration(min)!, error),
  );
};

function checkArchiveAddress(value: string, context: z.RefinementCtx): void {
  const address = parseArchiveAddress(value);
  if (address.kind === 'invalid') context.addIssue({ code: 'custom', message: address.reason });
}

const NAMED_TYPES: { readonly [Name in keyof SettingTypes]: z.ZodType<SettingTypes[Name]> } = {
  clusterName: z
    .string()
    .regex(
      /^[a-z][a-z0-9_-]{0,31}$/,
      'must be at most 32 lower-case letters, digits, - and _, beginning with a letter',
    ),
  // PostgreSQL would shorten a longer name of a role or database.
  objectName: z
    .string('must be a name')
    .regex(/^\w[\w.-]{0,62}$/, 'must be at most 63 letters, digits, _, - and .')
    .refine(name => !/^(pg_|understudy_|template[01]$|public$|none$)/.test(name), 'is a reserved name'),
  password: z
    .string('must be text, in quotes if it looks like a number')
    .regex(/^[^\p{Cc}]{1,1000}$/u, 'must be 1 to 1000 characters on one line'),
  host: text('a host name or an address')
    .max(253, 'is too long')
    .refine(host => !host.includes(','), 'must be one address, or * for all')
    .transform(host => (host === '*' ? '0.0.0.0' : host)),
  locale: z
    .string('must be the name of a locale')
    .regex(/^(C|POSIX|[\w-]+\.utf-?8(@\w+)?)$/i, 'must be C or a UTF-8 locale such as en_US.UTF-8'),
  zone: text('a name').max(63, 'is too long'),
  conninfo: z.string('must be a connection string').superRefine((value, context) => {
    const result = parseSourceConninfo(value);
    if (!result.ok) context.addIssue({ code: 'custom', message: result.reason });
  }),
  secretUrl: z.url({ protocol: /^https?$/, error: 'must be a URL that begins with https:// or http://' }),
  shellCommand: text('a shell command'),
  path: text('a path'),
  text: text('a text'),
  boolean: z.union([z.boolean(), z.stringbool()], 'must be true or false'),
  memberId: z
    .string('must be a name')
    .refine(isMemberId, 'must be the name of a member: a lower-case letter, then letters and digits'),
  sqlName: z
    .string('must be a name')
    .regex(/^[a-z_][a-z0-9_]{0,62}$/, 'must be lower-case letters, digits and underscores'),
  urls: listOf(z.url({ protocol: /^https?$/, error: 'must be a URL such as https://10.0.0.1:2379' }), 'URLs', 15),
  extensions: listOf(z.string().regex(/^[A-Za-z][\w-]{0,62}$/, 'is not the name of an extension'), 'names', 100),
  accessRules: z.union([z.string(), z.literal(false)], 'must be a text or false'),
  delay: integerIn({ min: 0, max: MAX_APPLY_DELAY_MS }),
  weight: z.coerce.number('must be a number').min(0, 'must not be negative').max(1000, 'must be at most 1000'),
  absolutePath: z.string('must be a directory').startsWith('/', 'must be an absolute path'),
  archive: text('a directory or s3://bucket/prefix').superRefine(checkArchiveAddress),
  origin: text('a directory or s3://bucket/prefix').superRefine((value, context) => {
    if (!/^postgres(ql)?:\/\//.test(value)) checkArchiveAddress(value, context);
  }),
  // A setting's value appears in reports and in the store.
  keyFile: text('a path').refine(path => !/AGE-SECRET-KEY-/i.test(path), 'must be the path of a file, not the key'),
  interval: duration('10min'),
  longInterval: duration('1h'),
  timeOfDay: z.string(TIME_OF_DAY_ERROR).refine(value => parseTimeOfDay(value) !== null, TIME_OF_DAY_ERROR),
  size: byteSize,
  memory: byteSize.refine(bytes => bytes >= 64 * 1024 ** 2, 'must be at least 64MB'),
  logLevel: oneOf(LOG_LEVELS),
  names: listOf(text('a name').max(127, 'is too long'), 'names', 1000),
  addresses: listOf(z.string().refine(isAddress, 'must be host or host:port'), 'addresses', 1000),
  networks: listOf(
    z.union([z.ipv4(), z.ipv6(), z.cidrv4(), z.cidrv6()], 'must be an address or a network such as 10.0.0.0/24'),
    'addresses',
    100,
  ),
  levelsByName: nameMap(oneOf(CONSISTENCY_LEVELS), 'levels'),
  membersByName: nameMap(text('the ID of a member'), 'members'),
  countsByName: nameMap(integerIn({ min: 1, max: 10_000 }), 'numbers'),
  timeoutsByName: nameMap(integerIn(SETTINGS_TABLE['proxy.queueTimeoutMs'].type), 'milliseconds'),
  extensionFunctions: z.preprocess(
    toMap,
    z.record(
      z.string().regex(EXTENSION_FUNCTION_KEY),
      oneOf(FUNCTION_BEHAVIORS),
      'must be a map with keys such as extension/function, extension/schema.function or extension/prefix*',
    ),
  ),
  postgres,
};

function buildSettingSchema(key: SettingKey): z.ZodType {
  const { type, default: value, description } = SETTINGS[key];
  const values: z.ZodType =
    typeof type === 'string' ? NAMED_TYPES[type] : 'min' in type ? integerIn(type) : oneOf(type);
  return (value === null ? values.nullable() : values).default(value).describe(description);
}

const shape = withSettings<Record<string, z.ZodType | z.ZodRawShape>>(
  {},
  SETTING_KEYS.map(key => [key, buildSettingSchema(key)]),
);
const schema = z.strictObject(
  Object.fromEntries(
    Object.entries(shape).map(([name, each]) => [
      name,
      each instanceof z.ZodType ? each : z.preprocess(group => group ?? {}, z.strictObject(each)).prefault({}),
    ]),
  ),
);

/** Parses the text of one setting. `problem` is a phrase that follows the setting's name. */
export function parseSetting(key: SettingKey, value: string): { readonly value?: unknown; readonly problem?: string } {
  const result = buildSettingSchema(key).safeParse(value === 'null' && SETTINGS[key].default === null ? null : value);
  return result.success ? { value: result.data } : { problem: result.error.issues[0]!.message };
}

/** One problem in a configuration. */
export type SettingsIssue =
  | { readonly kind: 'unknown-key'; readonly key: string }
  | { readonly kind: 'bad-value'; readonly key: string; readonly message: string };

export type SettingsResult =
  | { readonly ok: true; readonly settings: Settings }
  | { readonly ok: false; readonly issues: readonly SettingsIssue[] };

/**
 * Validates a configuration from a file, the environment or flags, and fills in the defaults. Issues name their setting
 * with a dotted key such as `failover.leaseMs`. `autoProfile` is the meaning of `failover.profile: auto`.
 */
export function parseSettings(value: unknown, autoProfile: FailoverProfile = 'fast'): SettingsResult {
  const result = schema.safeParse(value);
  if (!result.success) return { ok: false, issues: result.error.issues.flatMap(toSettingsIssues) };
  const parsed = result.data as Settings;
  const { profile } = parsed.failover;
  const settings =
    getSetting(value as object, 'failover.leaseMs') === undefined
      ? withSettings(parsed, [['failover.leaseMs', PROFILE_LEASES_MS[profile === 'auto' ? autoProfile : profile]]])
      : parsed;
  const issues = [...listSettingsConflicts(settings)];
  return issues.length > 0 ? { ok: false, issues } : { ok: true, settings };
}

/** Lists the values that are valid individually but conflict with each other. */
function* listSettingsConflicts(settings: Settings): Iterable<SettingsIssue> {
  const issue = (key: string, message: string): SettingsIssue => ({ kind: 'bad-value', key, message });
  if (settings.replicas === 0 && settings.whenAlone === 'block')
    yield issue('whenAlone', 'cannot be block in a cluster without replicas');
  if (settings.acks > Math.max(1, settings.replicas)) {
    yield issue('acks', `must not be more than the number of replicas (${settings.replicas})`);
  }
  const { cert, key, mode, clientCa } = settings.tls;
  if ((cert === null) !== (key === null))
    yield issue(cert === null ? 'tls.cert' : 'tls.key', 'is missing: certificate and key go together');
  if (mode === 'off' && (cert !== null || clientCa !== null))
    yield issue('tls.mode', 'cannot be off if there is a certificate');
  if (settings.socketDir !== null && clientCa !== null)
    yield issue('socketDir', 'cannot be used with tls.clientCa, because a Unix socket has no client certificates');
  const { fetchBackup, fetchWal } = settings.repository;
  if ((fetchBackup === null) !== (fetchWal === null))
    yield issue(
      fetchWal === null ? 'repository.fetchWal' : 'repository.fetchBackup',
      'is missing: the two commands go together',
    );
  if (settings.binDir !== null && settings.provider === 'embedded')
    yield issue('binDir', 'can only be used with the provider system');
}

function toSettingsIssues(issue: z.core.$ZodIssue): readonly SettingsIssue[] {
  const keyPath = issue.path.map(String);
  if (issue.code !== 'unrecognized_keys')
    return [{ kind: 'bad-value', key: keyPath.join('.'), message: issue.message }];
  return issue.keys.map(key => ({ kind: 'unknown-key', key: [...keyPath, key].join('.') }));
}

/** Describes one setting, for the reference documentation and for deriving environment variable names. */
export interface SettingDescription {
  /** The dotted key, such as `failover.leaseMs`. */
  readonly key: SettingKey;
  readonly description: string;
  readonly default: string | number | boolean | null;
  /** The allowed values, such as `1 to 65535` or `quorum | async`. Empty if there is no such list or range. */
  readonly values: string;
}

/** Describes every setting, in schema order. */
export function describeSettings(): readonly SettingDescription[] {
  return SETTING_KEYS.map(key => {
    const { type, default: value, description } = SETTINGS[key];
    const choices = type === 'logLevel' ? LOG_LEVELS : typeof type === 'string' ? [] : type;
    const values = 'min' in choices ? formatRange(choices) : choices.join(' | ');
    // The parser takes an empty text for an empty list or map.
    return { key, description, default: typeof value === 'object' && value !== null ? '' : value, values };
  });
}
