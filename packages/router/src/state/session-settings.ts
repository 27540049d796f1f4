// Tracks the PostgreSQL settings of a session, so that they can be applied to whichever backend serves it. Includes the
// queries that read changed settings back.

import { isRoleSetting, type RoutingSettingName, type SessionEffect } from '@understudy/sql';
import type { Rows } from '../backend/pending-responses.ts';
import {
  decodeHexText,
  hexEncodeSqlExpression,
  isRoleEntry,
  quoteAsciiLiteral,
  ROLE_OID,
  ROLE_OID_SQL,
  SettingValueMap,
} from '../backend/settings-set.ts';
import { type CommitLevel, parseCommitLevel } from '../requests/pending-commit.ts';

/** Settings that SET SESSION CHARACTERISTICS changes. */
const SESSION_CHARACTERISTICS = [
  'default_transaction_isolation',
  'default_transaction_read_only',
  'default_transaction_deferrable',
];

const TIMEOUT_NAMES = ['statement_timeout', 'transaction_timeout', 'lock_timeout'] as const;

/** A setting as a backend reports it. `isSetInSession` is false if the session never set it, or has reset it. */
export interface BackendReportedSetting {
  readonly name: string;
  readonly value: string | null;
  readonly isSetInSession: boolean;
}

/**
 * The settings of a client's session. The router does not interpret SET. It records the names of the settings that a
 * statement may change, and reads their values back from the backend after the transaction. Rollbacks, savepoints and
 * changes made by functions therefore need no special handling.
 */
export class SessionSettings {
  /** The client's startup settings, to which RESET returns. */
  startupSettings: SettingValueMap;
  /** Role and database defaults that applied at this client's login, but no longer apply to new connections. */
  #preservedDefaults: SettingValueMap = SettingValueMap.EMPTY;
  readonly #user: string;
  /** The settings to apply to a backend. They lack the defaults, so a decision needs {@link getEffectiveValue}. */
  current: SettingValueMap;
  #changedNames: Set<string> | null = null;
  /**
   * True if a changed setting may have been reset. The read-back must then query each setting's source as well as its
   * value.
   */
  #mayBeReset = false;

  /** The read-back that was sent right behind the session's latest request. */
  #prefetched: { readonly sql: string; readonly rows: Promise<Rows | null> } | null = null;
  /** The settings that a replica last refused. */
  #refusedByReplica: SettingValueMap | null = null;
  readonly #getDefault: (name: RoutingSettingName) => string | null;
  #defaultsVersion: unknown;
  #onChange: (() => void) | undefined;

  // ---- The summary for routing, which `summarize` keeps up to date

  defaultIsolation: string | null = null;
  searchPath: string | null = null;
  isReadOnlyByDefault = false;
  /** True if a server ends a statement that runs or waits too long. */
  hasTimeout = false;
  commitLevel: CommitLevel = 'standby';
  hidesWarnings = false;
  /** True if the client receives the server's log messages, which would show how the router rewrites its messages. */
  receivesLogMessages = false;
  /** False if a replica would refuse `current`, or the router's own queries once `current` is applied. */
  canApplyOnReplica = true;

  /**
   * @param user the role that logged in
   * @param getDefault returns the value of the role, the database or the cluster, or null if it is unknown
   */
  constructor(startupSettings: SettingValueMap, user: string, getDefault: (name: RoutingSettingName) => string | null) {
    this.#user = user;
    this.startupSettings = startupSettings;
    this.current = startupSettings;
    this.#getDefault = getDefault;
    this.summarize();
  }

  /** Has `onChange` called whenever the summary may have changed. */
  watch(onChange: () => void): void {
    this.#onChange = onChange;
  }

  summarize(): void {
    this.defaultIsolation = this.getEffectiveValue('default_transaction_isolation');
    this.searchPath = this.getEffectiveValue('search_path');
    // The spellings are those of parse_bool in src/backend/utils/adt/bool.c.
    this.isReadOnlyByDefault = /^(?:on|[ty1])/.test(this.getEffectiveValue('default_transaction_read_only') ?? '');
    this.hasTimeout = TIMEOUT_NAMES.some(name => Number.parseFloat(this.getEffectiveValue(name) ?? '') > 0);
    this.commitLevel = parseCommitLevel(this.getEffectiveValue('synchronous_commit') ?? 'on');
    this.hidesWarnings = this.getEffectiveValue('client_min_messages') === 'error';
    this.receivesLogMessages = /^(?:log|debug)/.test(this.getEffectiveValue('client_min_messages') ?? '');
    const isolation = this.current.values.get('default_transaction_isolation');
    this.canApplyOnReplica = this.#refusedByReplica !== this.current && isolation?.toLowerCase() !== 'serializable';
    this.#onChange?.();
  }

  #replace(current: SettingValueMap): void {
    if (current === this.current) return;
    this.current = current;
    this.summarize();
  }

  /**
   * Returns the value that a setting has outside a transaction, at whichever level it was set, or null if it is
   * unknown. Keywords are in lowercase. A startup parameter keeps the client's spelling, such as `yes` or `0s`.
   */
  getEffectiveValue(name: RoutingSettingName): string | null {
    const value = this.current.values.get(name);
    return (name === 'search_path' ? value : value?.toLowerCase()) ?? this.#getDefault(name);
  }

  /** Keeps the session off the replicas until its settings change. */
  recordRefusalByReplica(): void {
    this.#refusedByReplica = this.current;
    this.summarize();
  }

  /**
   * Preserves the role and database defaults that applied at the client's login. When those defaults are changed on the
   * server, new connections get the new values. This method adds the old values to the client's startup settings, so
   * that the session keeps them. `version` must change whenever `getDefault` may return another value.
   */
  followDefaults(preserved: SettingValueMap, version: unknown): void {
    if (version !== this.#defaultsVersion) this.summarize();
    this.#defaultsVersion = version;
    if (preserved === this.#preservedDefaults) return;
    this.#preservedDefaults = preserved;
    this.startupSettings = mergeWithDefaults(preserved, this.startupSettings);
    this.#replace(mergeWithDefaults(preserved, this.current));
  }

  /**
   * Returns to the startup settings, as RESET ALL (`except-role`) or DISCARD ALL (`with-role`) does. Returns the names
   * of the parameters that may have changed. No read-back may be pending.
   */
  resetAll(scope: 'with-role' | 'except-role'): readonly string[] {
    const { values } = this.startupSettings;
    const names = [...this.current.values.keys()].filter(name => scope === 'with-role' || !isRoleEntry(name));
    this.#replace(this.current.with(names.map(name => [name, values.get(name) ?? null])));
    return names.some(isRoleSetting) ? [...names, 'is_superuser'] : names;
  }

  get needsReadBack(): boolean {
    return this.#changedNames !== null;
  }

  get mayHaveChangedBuiltinSettings(): boolean {
    return ![...(this.#changedNames ?? [])].every(isCustom);
  }

  /**
   * Returns the query that reads back the settings that may have changed, and clears the list of changed settings.
   * Returns null if the list is empty.
   */
  takeReadBackQuery(): { readonly names: readonly string[]; readonly sql: string } | null {
    if (this.#changedNames === null) return null;
    if ([...this.#changedNames].some(isRoleSetting)) this.#changedNames.add(ROLE_OID);
    const names = [...this.#changedNames];
    const sql = this.#mayBeReset ? buildSettingsAndSourcesQuery(names, this.#user) : buildSettingValuesQuery(names);
    this.clearChangedNames();
    return { names, sql };
  }

  /** Has `send` queue the read-back that will be needed if a request with these effects succeeds. */
  prefetchReadBack(effects: readonly SessionEffect[], send: (sql: string) => Promise<Rows | null>): void {
    const predicted = new SessionSettings(this.startupSettings, this.#user, this.#getDefault);
    predicted.current = this.current;
    predicted.#mayBeReset = this.#mayBeReset;
    predicted.#markChanged(this.#changedNames ?? []);
    for (const effect of effects) predicted.applyEffect(effect);
    const sql = predicted.takeReadBackQuery()?.sql;
    this.#prefetched = sql === undefined ? null : { sql, rows: send(sql) };
  }

  /** Call this before each request is sent. */
  dropPrefetchedReadBack(): void {
    this.#prefetched = null;
  }

  /** Returns the result of the read-back if it was prefetched. The promise resolves to null if the query has failed. */
  takePrefetchedReadBack(sql: string): Promise<Rows | null> | null {
    const rows = this.#prefetched?.sql === sql ? this.#prefetched.rows : null;
    this.#prefetched = null;
    return rows;
  }

  clearChangedNames(): void {
    this.#changedNames = null;
    this.#mayBeReset = false;
  }

  /**
   * Records that a change of settings may have been rolled back. The read-back must then also check whether each
   * setting is still set in the session.
   */
  markPossiblyRolledBack(): void {
    if (this.#changedNames !== null) this.#mayBeReset = true;
  }

  /**
   * Returns true if the session deliberately set `role` to `none` or a custom setting to '', overriding a default. The
   * backend shows the same values when these settings are simply unset, so the value counts as deliberate only if a
   * default would otherwise apply. `namesWithDefault` lists the settings for which the backend has a default.
   */
  #isExplicitlyCleared(name: string, value: string | null, namesWithDefault: ReadonlySet<string>): boolean {
    return namesWithDefault.has(name) && (name === 'role' ? value === 'none' : value === '' && isCustom(name));
  }

  /**
   * Records the settings that an effect may change. Returns false if the effect changes a setting whose name cannot be
   * determined.
   */
  applyEffect(effect: SessionEffect): boolean {
    switch (effect.kind) {
      case 'set':
        if (effect.scope === 'transaction') return true;
        if (effect.value === null) this.#markPossiblyReset([effect.name]);
        else this.#markChanged([effect.name]);
        // Setting the session user also resets the role.
        if (effect.name === 'session_authorization') this.#markPossiblyReset(['role']);
        return true;
      case 'reset':
        this.#markPossiblyReset([effect.name, ...(effect.name === 'session_authorization' ? ['role'] : [])]);
        return true;
      case 'set-config':
        if (effect.scope === 'transaction') return true;
        if (effect.name === null) return false;
        // set_config() with a NULL value resets the setting, and only the `source` column of pg_settings shows that.
        if (this.startupSettings.values.has(effect.name)) this.#markPossiblyReset([effect.name]);
        else this.#markChanged([effect.name]);
        return true;
      case 'set-characteristics':
        // The command may change only some of the three settings. Have the read-back check pg_settings.source, so that
        // the unchanged settings do not count as set in the session.
        this.#markPossiblyReset(SESSION_CHARACTERISTICS);
        return true;
      case 'reset-all':
        this.#markPossiblyReset(this.current.values.keys());
        return true;
      case 'discard':
        if (effect.target === 'all') this.#markPossiblyReset(this.current.values.keys());
        return true;
      default:
        return true;
    }
  }

  #markChanged(names: Iterable<string>): void {
    for (const name of names) (this.#changedNames ??= new Set()).add(name);
  }

  #markPossiblyReset(names: Iterable<string>): void {
    this.#mayBeReset = true;
    this.#markChanged(names);
  }

  /**
   * Applies the values read back from a backend, and returns the settings now in effect on that backend. The result
   * differs from the session's settings if a RESET restored the server's default instead of the client's startup value.
   */
  applyReadBack(
    reported: readonly BackendReportedSetting[],
    backendSettings: SettingValueMap,
    namesWithDefault: ReadonlySet<string>,
  ): SettingValueMap {
    const { startupSettings } = this;
    const changes = reported.map(
      ({ name, value, isSetInSession }) =>
        [name, isSetInSession || this.#isExplicitlyCleared(name, value, namesWithDefault) ? value : null] as const,
    );
    this.#replace(
      this.current.with(changes.map(([name, value]) => [name, value ?? startupSettings.values.get(name) ?? null])),
    );
    return backendSettings.with(changes);
  }

  /**
   * The names of the custom settings that the session has set or may have set. They must be queried by name, because
   * pg_settings does not list them.
   */
  get customSettingNames(): readonly string[] {
    return [
      ...new Set([...this.startupSettings.values.keys(), ...this.current.values.keys(), ...(this.#changedNames ?? [])]),
    ].filter(isCustom);
  }

  /**
   * Replaces all settings with the result of an audit (the query for all session state on a backend), and returns the
   * settings now in effect on that backend. `sessionValues` holds the settings that pg_settings shows as set in the
   * session. `customValues` holds the values of the custom settings.
   *
   * A custom setting is also empty after a reset. An empty value is therefore kept only if the settings recorded so far
   * show that the session set it on purpose.
   */
  applyAudit(
    sessionValues: ReadonlyMap<string, string>,
    customValues: ReadonlyMap<string, string>,
    namesWithDefault: ReadonlySet<string>,
  ): SettingValueMap {
    const isDeliberateValue = (name: string, value: string): boolean =>
      this.#isExplicitlyCleared(name, value, namesWithDefault) ||
      (!this.startupSettings.values.has(name) && this.current.values.get(name) === value);
    const customValuesInEffect = [...customValues].filter(
      ([name, value]) => value !== '' || isDeliberateValue(name, value),
    );
    const allValues = new Map([...sessionValues, ...customValuesInEffect]);
    if (!sessionValues.has('role') && isDeliberateValue('role', 'none')) allValues.set('role', 'none');
    this.#replace(SettingValueMap.of(new Map([...this.startupSettings.values, ...allValues])));
    return SettingValueMap.of(allValues);
  }
}

/**
 * Patterns for the two parts of DateStyle, the output format and the field order (see check_datestyle in variable.c).
 * `German` matches both, because that format implies an order.
 */
const DATESTYLE_PARTS = [
  /\b(?:iso|sql|postgres|german|default)/i,
  /\b(?:ymd|dmy|mdy|euro|noneuro|us|german|default)/i,
] as const;

/**
 * Merges two sets of settings. Values in `overrides` take precedence over `defaults`. If an overriding DateStyle gives
 * only the output format or only the field order, the other part comes from the default.
 */
function mergeWithDefaults(defaults: SettingValueMap, overrides: SettingValueMap): SettingValueMap {
  const values = new Map([...defaults.values, ...overrides.values]);
  const style = overrides.values.get('datestyle');
  const defaultParts = defaults.values.get('datestyle')?.split(', ');
  if (style && defaultParts)
    values.set(
      'datestyle',
      [style, ...defaultParts.filter((_, i) => DATESTYLE_PARTS[i]?.test(style) === false)].join(', '),
    );
  return SettingValueMap.of(values);
}

/**
 * Builds the query for the values of settings that are assumed to be set in the session. An unknown name is not an
 * error.
 */
export function buildSettingValuesQuery(names: readonly string[]): string {
  return `SELECT ${names.map(name => `${hexEncodeSqlExpression(valueSql(name))}, true`).join(', ')}`;
}

/** Like {@link buildSettingValuesQuery}, but also checks whether each setting was set in the session and not reset. */
function buildSettingsAndSourcesQuery(names: readonly string[], user: string): string {
  return `SELECT ${names.map(name => `${hexEncodeSqlExpression(valueSql(name))}, ${isSetInSessionSql(name, user)}`).join(', ')}`;
}

const valueSql = (name: string): string =>
  name === ROLE_OID ? ROLE_OID_SQL : `pg_catalog.current_setting(${quoteAsciiLiteral(name)}, true)`;

/**
 * Builds an SQL expression that is true if the session has set `name`. pg_settings does not list role and
 * session_authorization, but their values show whether they were set.
 */
function isSetInSessionSql(name: string, user: string): string {
  if (name === ROLE_OID) return 'true';
  if (name === 'role') return `${valueSql(name)} OPERATOR(pg_catalog.<>) 'none'`;
  if (name === 'session_authorization') return `${valueSql(name)} OPERATOR(pg_catalog.<>) ${quoteAsciiLiteral(user)}`;
  if (isCustom(name))
    return `${hasSessionSourceSql(name)} OR (NOT ${isInPgSettingsSql(name)} AND ${valueSql(name)} OPERATOR(pg_catalog.<>) '')`;
  return hasSessionSourceSql(name);
}

/**
 * Returns true for a custom setting: a name with a dot, defined by an extension or by the application. pg_settings does
 * not list settings defined by the application.
 */
const isCustom = (name: string): boolean => name.includes('.');

const pgSettingsRowSql = (name: string): string =>
  `SELECT 1 FROM pg_catalog.pg_settings s WHERE pg_catalog.lower(s.name) OPERATOR(pg_catalog.=) ${quoteAsciiLiteral(name)}`;
const isInPgSettingsSql = (name: string): string => `EXISTS (${pgSettingsRowSql(name)})`;
const hasSessionSourceSql = (name: string): string =>
  `EXISTS (${pgSettingsRowSql(name)} AND s.source OPERATOR(pg_catalog.=) 'session')`;

/** Parses the row of a read-back query, which has two columns per name. */
export function parseSettingsRow(
  names: readonly string[],
  row: readonly (string | null)[] | undefined,
): BackendReportedSetting[] {
  return names.map((name, i) => {
    const value = decodeHexText(row?.[2 * i]);
    return { name, value, isSetInSession: value !== null && row?.[2 * i + 1] === 't' };
  });
}
