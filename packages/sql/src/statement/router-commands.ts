// Parses `SET`, `RESET` and `SHOW` of the `understudy.*` settings, which the router answers without contacting a
// server.

/** Where a session or statement asks to be routed. */
export type RoutePreference = (typeof ROUTE_PREFERENCES)[number];
export const ROUTE_PREFERENCES = ['auto', 'primary', 'replica'] as const;

/**
 * The name of a read consistency level, which determines how fresh a replica must be to serve a read.
 * `ConsistencyLevel` describes each level.
 */
export type ConsistencyLevelName = (typeof CONSISTENCY_LEVEL_NAMES)[number];
export const CONSISTENCY_LEVEL_NAMES = ['eventual', 'bounded', 'session', 'strong'] as const;

/**
 * The value of `understudy.continuity`, which determines what happens to an open transaction when the primary is lost.
 *
 * - `on`: the transaction is replayed on the new primary.
 * - `commits`: the transaction is not replayed, but if a COMMIT was in flight, the router finds out whether it
 *   succeeded.
 * - `off`: the router does neither.
 */
export type TransactionContinuityMode = (typeof CONTINUITY_MODES)[number];
const CONTINUITY_MODES = ['on', 'commits', 'off'] as const;

/**
 * A router setting with its new value, from `SET understudy.… = …`. A null value resets the setting to the session's
 * default.
 */
export type RouterSetting =
  | { readonly name: 'route'; readonly value: RoutePreference | null }
  | { readonly name: 'consistency'; readonly value: ConsistencyLevelName | null }
  | { readonly name: 'continuity'; readonly value: TransactionContinuityMode | null }
  | { readonly name: 'max_lag_ms'; readonly value: number | null }
  | { readonly name: 'token'; readonly value: string | null };

/** The names for which `SHOW understudy.<name>` returns a single value. */
export type RouterVariableName = (typeof SHOW_VARIABLES)[number];
const SHOW_VARIABLES = ['route', 'consistency', 'continuity', 'max_lag_ms', 'token', 'last_route'] as const;
/** The names for which `SHOW understudy.<name>` returns a table. */
export type RouterTableName = (typeof SHOW_TABLES)[number];
const SHOW_TABLES = ['pools', 'clients', 'servers', 'stats', 'reads'] as const;

/**
 * A statement that the router answers itself. `invalid` produces SQLSTATE 22023 (invalid value) or 42704 (unknown
 * name).
 */
export type RouterCommand =
  | { readonly kind: 'set'; readonly setting: RouterSetting; readonly scope: 'session' | 'transaction' }
  /** `SET … FROM CURRENT`, which sets the value in effect, even if that comes from SET LOCAL. */
  | {
      readonly kind: 'set-from-current';
      readonly name: RouterSetting['name'];
      readonly scope: 'session' | 'transaction';
    }
  | { readonly kind: 'show'; readonly variable: RouterVariableName }
  | { readonly kind: 'show-table'; readonly table: RouterTableName }
  /** `SET understudy.explain = 'statement' [, 'role']`, which returns rows. SHOW cannot take an argument. */
  | { readonly kind: 'explain'; readonly sql: string; readonly role: string | null }
  | { readonly kind: 'invalid'; readonly sqlState: '22023' | '42704'; readonly message: string };

/** The largest allowed `max_lag_ms`: one day. */
const MAX_LAG_LIMIT_MS = 86_400_000;
const MAX_TOKEN_LENGTH = 256;

/** Returns the one of `keywords` that `text` spells, ignoring case, or null. */
export function parseKeyword<Keyword extends string>(keywords: readonly Keyword[], text: string): Keyword | null {
  return keywords.find(keyword => keyword === text.toLowerCase()) ?? null;
}

/** Returns the command for `SET understudy.<name> = <values>`. */
export function parseRouterSet(
  name: string,
  values: readonly string[],
  scope: 'session' | 'transaction',
): RouterCommand {
  const value = values.length === 1 ? (values[0] as string).trim() : '';
  if (name === 'explain')
    return values.length > 2
      ? invalidCommand('22023', 'understudy.explain takes a statement and, optionally, a role')
      : { kind: 'explain', sql: values[0] ?? '', role: values[1] ?? null };
  if (name === 'last_route') return invalidCommand('22023', 'understudy.last_route can only be shown');
  const setting = parseRouterSetting(name, value);
  if (setting === null) return unknownNameCommand(name);
  if (setting.value === null)
    return invalidCommand(
      '22023',
      `invalid value for understudy.${name}: "${values.join(', ')}" (${describeValidValues(name)})`,
    );
  return { kind: 'set', setting, scope };
}

/**
 * Adds quotes to the value in `SET understudy.route = primary`. PRIMARY is a reserved word, so the grammar requires the
 * quotes, but users rarely write them. `sql` must already be normalized to lower case and single spaces, as in a query
 * fingerprint.
 */
export function quotePrimaryKeywordInSetRoute(sql: string): string {
  return sql.replace(/^(set (?:local |session )?understudy\.route (?:=|to) )primary$/, "$1'primary'");
}

/** Returns the command for `RESET understudy.<name>` or `SET understudy.<name> TO DEFAULT`. */
export function parseRouterReset(name: string, scope: 'session' | 'transaction'): RouterCommand {
  const setting = parseRouterSetting(name, '');
  return setting === null ? unknownNameCommand(name) : { kind: 'set', setting: { ...setting, value: null }, scope };
}

/** Returns the command for `SET understudy.<name> FROM CURRENT`. */
export function parseRouterSetFromCurrent(name: string, scope: 'session' | 'transaction'): RouterCommand {
  const setting = parseRouterSetting(name, '');
  return setting === null ? unknownNameCommand(name) : { kind: 'set-from-current', name: setting.name, scope };
}

/** Returns the command for `SHOW understudy.<name>`. */
export function parseRouterShow(name: string): RouterCommand {
  const variable = SHOW_VARIABLES.find(each => each === name);
  if (variable) return { kind: 'show', variable };
  const table = SHOW_TABLES.find(each => each === name);
  return table ? { kind: 'show-table', table } : unknownNameCommand(name);
}

/**
 * Parses the value of the setting `name`. Returns null if there is no such setting. If the value is invalid, the result
 * has `value: null`, which here does not mean a reset.
 */
function parseRouterSetting(name: string, value: string): RouterSetting | null {
  switch (name) {
    case 'route':
      return { name, value: parseKeyword(ROUTE_PREFERENCES, value) };
    case 'consistency':
      return { name, value: parseKeyword(CONSISTENCY_LEVEL_NAMES, value) };
    case 'continuity':
      return { name, value: parseKeyword(CONTINUITY_MODES, value) };
    case 'max_lag_ms':
      return { name, value: /^\d{1,9}$/.test(value) && Number(value) <= MAX_LAG_LIMIT_MS ? Number(value) : null };
    case 'token':
      return { name, value: value !== '' && value.length <= MAX_TOKEN_LENGTH ? value : null };
    default:
      return null;
  }
}

function describeValidValues(name: string): string {
  switch (name) {
    case 'route':
      return `one of ${ROUTE_PREFERENCES.join(', ')}`;
    case 'consistency':
      return `one of ${CONSISTENCY_LEVEL_NAMES.join(', ')}`;
    case 'continuity':
      return `one of ${CONTINUITY_MODES.join(', ')}`;
    case 'max_lag_ms':
      return `a whole number from 0 to ${MAX_LAG_LIMIT_MS}`;
    default:
      return 'a token that SHOW understudy.token gave';
  }
}

function unknownNameCommand(name: string): RouterCommand {
  return invalidCommand(
    '42704',
    `unrecognized name understudy.${name}; there are ${[...SHOW_VARIABLES, ...SHOW_TABLES].join(', ')}`,
  );
}

function invalidCommand(sqlState: '22023' | '42704', message: string): RouterCommand {
  return { kind: 'invalid', sqlState, message };
}
