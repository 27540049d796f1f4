// Derives the types and defaults of Understudy's configuration from the table of settings.

import type { ExtensionFunctions } from '@understudy/sql/extensions';
import type { LogLevel } from './event-levels.ts';
import type { PostgresSettings } from './postgres-settings.ts';
import { SERVICE_SETTINGS_TABLE } from './service-settings-table.ts';
import { SETTINGS_TABLE } from './settings-table.ts';

type Table = typeof SETTINGS_TABLE & typeof SERVICE_SETTINGS_TABLE;
/** A name such as `port` or `proxy.poolSize`. Settings have one level of groups. */
export type SettingKey = keyof Table;

export const MAX_REPLICAS: number = SETTINGS_TABLE.replicas.type.max;

/** The consistency levels, which define how fresh a read must be. See docs/glossary.md. */
export const CONSISTENCY_LEVELS: Table['consistency']['type'] = SETTINGS_TABLE.consistency.type;
export type ConsistencyLevel = (typeof CONSISTENCY_LEVELS)[number];

/** A value of PostgreSQL's log_destination. The `stderr` log is written in every case, because the agent reads it. */
export type PostgresLogFormat = Settings['postgresLogFormat'];

/**
 * Says which processes use a setting, and when a change in their file applies. If `isShared`, the cluster can hold one
 * value for all of them, which `understudy config set` changes, and which overrides the files.
 */
export const SETTING_SCOPES = {
  cluster: { users: 'members', applies: 'by-command', isShared: true },
  routers: { users: 'routers', applies: 'at-once', isShared: true },
  members: { users: 'members', applies: 'at-once', isShared: true },
  clusterStart: { users: 'all', applies: 'after-restart', isShared: true },
  router: { users: 'routers', applies: 'at-once', isShared: false },
  member: { users: 'members', applies: 'at-once', isShared: false },
  start: { users: 'all', applies: 'after-restart', isShared: false },
  routerStart: { users: 'routers', applies: 'after-restart', isShared: false },
  memberStart: { users: 'members', applies: 'after-restart', isShared: false },
  creation: { users: 'members', applies: 'at-creation', isShared: false },
  /** Like `creation`, but the operator may remove the setting afterwards. */
  bootstrap: { users: 'members', applies: 'at-creation', isShared: false },
} as const;

type TextType = 'clusterName' | 'objectName' | 'password' | 'host' | 'locale' | 'zone' | 'conninfo' | 'shellCommand';
type PathType = 'path' | 'absolutePath' | 'archive' | 'origin' | 'keyFile';
type ByName<Value> = Readonly<Record<string, Value>>;

/** The values of the named types. `schemas/settings-schema.ts` validates each. */
export interface SettingTypes
  extends Record<
      TextType | PathType | 'interval' | 'longInterval' | 'timeOfDay' | 'memberId' | 'sqlName' | 'text' | 'secretUrl',
      string
    >,
    Record<'names' | 'addresses' | 'networks' | 'urls' | 'extensions', readonly string[]>,
    Record<'countsByName' | 'timeoutsByName', ByName<number>>,
    Record<'size' | 'memory' | 'delay' | 'weight', number> {
  readonly boolean: boolean;
  readonly accessRules: string | false;
  readonly logLevel: LogLevel;
  readonly postgres: PostgresSettings;
  readonly extensionFunctions: ExtensionFunctions;
  readonly levelsByName: ByName<ConsistencyLevel>;
  readonly membersByName: ByName<string>;
}

/** A range of whole numbers. With `zero`, the setting is a timeout that 0 turns off. */
export interface SettingRange {
  readonly min: number;
  readonly max: number;
  readonly zero?: 'never';
}

export interface SettingDeclaration {
  /** A named type, a list of choices, or a range. */
  readonly type: keyof SettingTypes | readonly string[] | SettingRange;
  /** Null is a valid value if it is the default. */
  readonly default: string | number | boolean | object | null;
  readonly scope: keyof typeof SETTING_SCOPES;
  readonly description: string;
}

export const SETTINGS: Readonly<Record<SettingKey, SettingDeclaration>> = {
  ...SETTINGS_TABLE,
  ...SERVICE_SETTINGS_TABLE,
};
export const isServiceSetting = (key: string): boolean => Object.hasOwn(SERVICE_SETTINGS_TABLE, key);
export const SETTING_KEYS = Object.keys(SETTINGS) as readonly SettingKey[];

const NEVER_MS = 2_000_000_000;

/** Turns a timeout of 0, which means never, into 23 days, which a timer of Node.js can still hold. */
export const toTimerMs = (timeoutMs: number): number => timeoutMs || NEVER_MS;

type ValueOfType<T> = T extends keyof SettingTypes
  ? SettingTypes[T]
  : T extends readonly (infer Choice)[]
    ? Choice
    : number;
type Value<Key extends SettingKey> = ValueOfType<Table[Key]['type']> | Extract<Table[Key]['default'], null>;
type GroupOf<Key> = Key extends `${infer Name}.${string}` ? Name : never;
type Group<Name extends string> = {
  readonly [Key in SettingKey as Key extends `${Name}.${infer Leaf}` ? Leaf : never]: Value<Key>;
};

/** The complete, validated configuration. */
export type Settings = { readonly [Key in Exclude<SettingKey, `${string}.${string}`>]: Value<Key> } & {
  readonly [Name in GroupOf<SettingKey>]: Group<Name>;
};

export const getSettingScope = (key: SettingKey): (typeof SETTING_SCOPES)[keyof typeof SETTING_SCOPES] =>
  SETTING_SCOPES[SETTINGS[key].scope];

/** Returns the value under a dotted key, or undefined. */
export function getSetting(settings: object, key: string): unknown {
  return key.split('.').reduce<unknown>((group, name) => (group as ByName<unknown> | undefined)?.[name], settings);
}

/** Returns a copy with the values under their dotted keys. The values are not validated. */
export function withSettings<T extends object>(settings: T, values: Iterable<readonly [string, unknown]>): T {
  const copy: Record<string, unknown> = { ...(settings as object) };
  for (const [key, value] of values) {
    const [name, leaf] = key.split('.') as [string, string?];
    copy[name] = leaf === undefined ? value : { ...(typeof copy[name] === 'object' && copy[name]), [leaf]: value };
  }
  return copy as T;
}

export const DEFAULT_SETTINGS = withSettings(
  {},
  SETTING_KEYS.map(key => [key, SETTINGS[key].default]),
) as Settings;

/** Formats a value as a flag, an environment variable or `config set` takes it. */
export function formatSettingValue(value: unknown): string {
  if (typeof value !== 'object' || value === null || Array.isArray(value)) return String(value);
  return Object.entries(value)
    .map(entry => entry.join('='))
    .sort()
    .join();
}

/** Returns the flag of a setting: `httpPort` becomes --http-port, and `tls.cert` becomes --tls-cert. */
export function toFlagName(key: string): string {
  // In a file, `postgres` is the group of PostgreSQL's own settings.
  if (key === 'postgresMajor') return '--postgres';
  return `--${key.replaceAll('.', '-').replaceAll(/[A-Z]/g, letter => `-${letter.toLowerCase()}`)}`;
}
