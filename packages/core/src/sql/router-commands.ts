// Parses `SET`, `RESET` and `SHOW` of the `understudy.*` settings, which the router answers without contacting a server.

/** Where a session or statement asks to be routed. */
export type RouteWish = 'auto' | 'primary' | 'replica';

/** The name of a consistency level; see `ConsistencyLevel` for their meanings. */
export type ConsistencyWish = 'eventual' | 'bounded' | 'session' | 'strong';

/** What happens to a transaction whose primary is lost. `on`: it is replayed on the new primary. `commits`: only the status of an in-doubt commit is resolved. `off`: neither. */
export type ContinuityWish = 'on' | 'commits' | 'off';

/** A router setting with its new value, from `SET understudy.… = …`. A null value resets it to the session's default. */
export type RouterSetting =
  | { readonly name: 'route'; readonly value: RouteWish | null }
  | { readonly name: 'consistency'; readonly value: ConsistencyWish | null }
  | { readonly name: 'continuity'; readonly value: ContinuityWish | null }
  | { readonly name: 'max_lag_ms'; readonly value: number | null }
  | { readonly name: 'token'; readonly value: string | null };

/** The single values that `SHOW understudy.…` returns. */
export type RouterVariable = 'route' | 'consistency' | 'continuity' | 'max_lag_ms' | 'token' | 'last_route';
/** The tables that `SHOW understudy.…` returns. */
export type RouterTable = 'pools' | 'clients' | 'servers' | 'stats';

/** A statement that the router answers itself. `invalid` produces SQLSTATE 22023 (invalid value) or 42704 (unknown name). */
export type RouterCommand =
  | { readonly kind: 'set'; readonly setting: RouterSetting; readonly scope: 'session' | 'transaction' }
  | { readonly kind: 'show'; readonly variable: RouterVariable }
  | { readonly kind: 'show-table'; readonly table: RouterTable }
  | { readonly kind: 'invalid'; readonly sqlState: '22023' | '42704'; readonly message: string };

const ROUTES: readonly string[] = ['auto', 'primary', 'replica'] satisfies RouteWish[];
const CONSISTENCIES: readonly string[] = ['eventual', 'bounded', 'session', 'strong'] satisfies ConsistencyWish[];
const CONTINUITIES: readonly string[] = ['on', 'commits', 'off'] satisfies ContinuityWish[];
const VARIABLES: readonly string[] = ['route', 'consistency', 'continuity', 'max_lag_ms', 'token', 'last_route'] satisfies RouterVariable[];
const TABLES: readonly string[] = ['pools', 'clients', 'servers', 'stats'] satisfies RouterTable[];

/** The largest allowed `max_lag_ms`: one day. */
const MAX_LAG_LIMIT_MS = 86_400_000;
const MAX_TOKEN_LENGTH = 256;

/** Parses a value of `understudy.route`, ignoring case. Returns null if it is invalid. */
export function routeWish(text: string): RouteWish | null {
  const folded = text.toLowerCase();
  return ROUTES.includes(folded) ? (folded as RouteWish) : null;
}

/** Parses a value of `understudy.consistency`, ignoring case. Returns null if it is invalid. */
export function consistencyWish(text: string): ConsistencyWish | null {
  const folded = text.toLowerCase();
  return CONSISTENCIES.includes(folded) ? (folded as ConsistencyWish) : null;
}

/** Parses a value of `understudy.continuity`, ignoring case. Returns null if it is invalid. */
export function continuityWish(text: string): ContinuityWish | null {
  const folded = text.toLowerCase();
  return CONTINUITIES.includes(folded) ? (folded as ContinuityWish) : null;
}

/** Returns the command for `SET understudy.<name> = <words>`. */
export function routerSet(name: string, words: readonly string[], scope: 'session' | 'transaction'): RouterCommand {
  const value = words.length === 1 ? (words[0] as string).trim() : '';
  if (name === 'last_route') return invalid('22023', 'understudy.last_route can only be shown');
  const setting = routerSetting(name, value);
  if (setting === null) return unknownName(name);
  if (setting.value === null) return invalid('22023', `invalid value for understudy.${name}: "${words.join(', ')}" (${expected(name)})`);
  return { kind: 'set', setting, scope };
}

/** Adds quotes to the value in `SET understudy.route = primary`. PRIMARY is a reserved word, so the grammar requires them, but users rarely write them. `sql` must be a fingerprint, whose spacing is normalized. */
export function quoteReservedRoute(sql: string): string {
  return sql.replace(/^(set (?:local |session )?understudy\.route (?:=|to) )primary$/, "$1'primary'");
}

/** Returns the command for `RESET understudy.<name>` or `SET understudy.<name> TO DEFAULT`. */
export function routerReset(name: string, scope: 'session' | 'transaction'): RouterCommand {
  const setting = routerSetting(name, '');
  return setting === null ? unknownName(name) : { kind: 'set', setting: { ...setting, value: null }, scope };
}

/** Returns the command for `SHOW understudy.<name>`. */
export function routerShow(name: string): RouterCommand {
  if (VARIABLES.includes(name)) return { kind: 'show', variable: name as RouterVariable };
  if (TABLES.includes(name)) return { kind: 'show-table', table: name as RouterTable };
  return unknownName(name);
}

/** Returns the setting with its parsed value, which is null if invalid. Returns null if there is no such setting. */
function routerSetting(name: string, value: string): RouterSetting | null {
  switch (name) {
    case 'route':
      return { name, value: routeWish(value) };
    case 'consistency':
      return { name, value: consistencyWish(value) };
    case 'continuity':
      return { name, value: continuityWish(value) };
    case 'max_lag_ms':
      return { name, value: /^\d{1,9}$/.test(value) && Number(value) <= MAX_LAG_LIMIT_MS ? Number(value) : null };
    case 'token':
      return { name, value: value !== '' && value.length <= MAX_TOKEN_LENGTH ? value : null };
    default:
      return null;
  }
}

function expected(name: string): string {
  switch (name) {
    case 'route':
      return `one of ${ROUTES.join(', ')}`;
    case 'consistency':
      return `one of ${CONSISTENCIES.join(', ')}`;
    case 'continuity':
      return `one of ${CONTINUITIES.join(', ')}`;
    case 'max_lag_ms':
      return `a whole number from 0 to ${MAX_LAG_LIMIT_MS}`;
    default:
      return 'a token that SHOW understudy.token gave';
  }
}

function unknownName(name: string): RouterCommand {
  return invalid('42704', `unrecognized name understudy.${name}; there are ${[...VARIABLES, ...TABLES].join(', ')}`);
}

function invalid(sqlState: '22023' | '42704', message: string): RouterCommand {
  return { kind: 'invalid', sqlState, message };
}
