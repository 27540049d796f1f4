// The per-session router settings (`understudy.route`, `understudy.consistency` and others): their initial values at
// login, and how SET and SHOW apply to them.

import {
  type ConsistencyLevel,
  describeRouteReason,
  type RouteReason,
  STRONG_CONSISTENCY,
} from '@understudy/core/routing';
import {
  type ConsistencyLevelName,
  parseRouterSet,
  ROUTER_SETTING_PREFIX,
  type RoutePreference,
  type RouterSetting,
  type RouterVariableName,
  type TransactionContinuityMode,
} from '@understudy/sql';
import type { LocalStatementResult } from '../requests/local-response.ts';

/** A session's values of the `understudy.…` settings. */
export interface RouterSettings {
  readonly route: RoutePreference;
  readonly consistency: ConsistencyLevelName;
  /** How much the router does to continue a transaction whose server was lost. */
  readonly continuity: TransactionContinuityMode;
  readonly maxLagMs: number;
}

/** Where the last statement was sent, and why. */
export interface LastRoute {
  readonly member: string;
  readonly reason: RouteReason;
}

/**
 * Returns the settings that result from a SET or RESET of one router setting. `understudy.token` is not handled here.
 */
export function applyRouterSetting(
  routerSettings: RouterSettings,
  setting: Exclude<RouterSetting, { name: 'token' }>,
  defaults: RouterSettings,
): RouterSettings {
  switch (setting.name) {
    case 'route':
      return { ...routerSettings, route: setting.value ?? defaults.route };
    case 'consistency':
      return { ...routerSettings, consistency: setting.value ?? defaults.consistency };
    case 'continuity':
      return { ...routerSettings, continuity: setting.value ?? defaults.continuity };
    case 'max_lag_ms':
      return { ...routerSettings, maxLagMs: setting.value ?? defaults.maxLagMs };
  }
}

export function toConsistencyLevel(consistency: ConsistencyLevelName, maxLagMs: number): ConsistencyLevel {
  if (consistency === 'strong') return STRONG_CONSISTENCY;
  return consistency === 'bounded' ? { kind: 'bounded', maxLagMs } : { kind: consistency };
}

/**
 * Returns the result of `SHOW understudy.…`. `token` is the session's read-your-writes token, which encodes the minimum
 * LSN that the session's reads must see.
 */
export function showRouterVariable(
  variable: RouterVariableName,
  routerSettings: RouterSettings,
  token: string,
  lastRoute: LastRoute | null,
): LocalStatementResult {
  const column = `understudy.${variable}`;
  return { columns: [column], rows: [[formatVariable(variable, routerSettings, token, lastRoute)]], tag: 'SHOW' };
}

function formatVariable(
  variable: RouterVariableName,
  routerSettings: RouterSettings,
  token: string,
  lastRoute: LastRoute | null,
): string {
  switch (variable) {
    case 'route':
      return routerSettings.route;
    case 'consistency':
      return routerSettings.consistency;
    case 'continuity':
      return routerSettings.continuity;
    case 'max_lag_ms':
      return String(routerSettings.maxLagMs);
    case 'token':
      return token;
    case 'last_route':
      return lastRoute === null ? 'none' : `${lastRoute.member}: ${describeRouteReason(lastRoute.reason)}`;
  }
}

const ROUTER_OPTION_PATTERN = /(?:^|\s)(?:-c\s*|--)understudy\.([a-z_]+)=(?:'([^']*)'|(\S+))/g;

/** The router settings and token of a new session, or the reason why they are invalid. */
export type LoginSettingsResult =
  | { readonly ok: true; readonly routerSettings: RouterSettings; readonly token: string | null }
  /** `message` is the error that SET would give. */
  | { readonly ok: false; readonly message: string };

/** Configured defaults for sessions that set nothing themselves. */
export interface RouterSettingDefaults extends Omit<RouterSettings, 'route'> {
  /** The default consistency levels of particular roles and databases, by name. They override `consistency`. */
  readonly roleConsistency: Readonly<Record<string, ConsistencyLevelName>>;
  readonly databaseConsistency: Readonly<Record<string, ConsistencyLevelName>>;
}

/**
 * Computes the router settings of a new session. In order of precedence:
 *
 * 1. `understudy.…` in the startup message, as parameters or as `-c` in `options`.
 * 2. Values stored for the role and database (`storedSettings`, see `LoginProfile`). As in PostgreSQL, invalid
 *    ones are ignored.
 * 3. The consistency level configured for the role, then for the database, then for the cluster.
 */
export function resolveLoginSettings(
  parameters: ReadonlyMap<string, string>,
  defaults: RouterSettingDefaults,
  storedSettings: readonly string[] = [],
): LoginSettingsResult {
  const user = parameters.get('user') ?? '';
  const { roleConsistency: roles, databaseConsistency: databases } = defaults;
  const consistency =
    getOwnProperty(roles, user) ??
    getOwnProperty(databases, parameters.get('database') ?? user) ??
    defaults.consistency;
  let routerSettings: RouterSettings = {
    route: 'auto',
    consistency,
    continuity: defaults.continuity,
    maxLagMs: defaults.maxLagMs,
  };
  for (const storedSetting of storedSettings) {
    const equalsIndex = storedSetting.indexOf('=');
    const command = parseRouterSet(
      storedSetting.slice(0, equalsIndex),
      [storedSetting.slice(equalsIndex + 1)],
      'session',
    );
    if (command.kind === 'set' && command.setting.name !== 'token')
      routerSettings = applyRouterSetting(routerSettings, command.setting, routerSettings);
  }
  let token: string | null = null;
  for (const [name, value] of extractRouterStartupParameters(parameters)) {
    const command = parseRouterSet(name, [value], 'session');
    if (command.kind === 'invalid') return { ok: false, message: command.message };
    if (command.kind !== 'set') continue;
    const { setting } = command;
    if (setting.name === 'token') token = setting.value;
    else routerSettings = applyRouterSetting(routerSettings, setting, routerSettings);
  }
  return { ok: true, routerSettings, token };
}

function getOwnProperty<T>(map: Readonly<Record<string, T>>, name: string): T | undefined {
  return Object.hasOwn(map, name) ? map[name] : undefined;
}

function extractRouterStartupParameters(parameters: ReadonlyMap<string, string>): ReadonlyMap<string, string> {
  const found = new Map<string, string>();
  for (const [, name, quoted, plain] of parameters.get('options')?.matchAll(ROUTER_OPTION_PATTERN) ?? [])
    found.set(name as string, (quoted ?? plain) as string);
  for (const [name, value] of parameters)
    if (name.startsWith(ROUTER_SETTING_PREFIX)) found.set(name.slice(ROUTER_SETTING_PREFIX.length), value);
  return found;
}
