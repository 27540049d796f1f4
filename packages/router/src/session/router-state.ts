// The per-session router settings (`understudy.route`, `understudy.consistency` and others): their initial values at login, and how SET and SHOW apply to them.

import type { ConsistencyLevel } from '@understudy/core/routing';
import {
  type ConsistencyWish,
  type ContinuityWish,
  ROUTER_PREFIX,
  type RouterSetting,
  type RouterVariable,
  type RouteWish,
  routerSet,
} from '@understudy/core/sql';
import type { LocalResult } from './local-answer.ts';

/** A session's values of the `understudy.…` settings. */
export interface RouterWishes {
  readonly route: RouteWish;
  readonly consistency: ConsistencyWish;
  readonly continuity: ContinuityWish;
  readonly maxLagMs: number;
}

/** Where the last statement was sent, and why. */
export interface LastRoute {
  readonly member: string;
  readonly because: string;
}

/** Returns the settings after a SET or RESET of anything but the token. */
export function applySetting(
  wishes: RouterWishes,
  setting: Exclude<RouterSetting, { name: 'token' }>,
  defaults: RouterWishes,
): RouterWishes {
  switch (setting.name) {
    case 'route':
      return { ...wishes, route: setting.value ?? defaults.route };
    case 'consistency':
      return { ...wishes, consistency: setting.value ?? defaults.consistency };
    case 'continuity':
      return { ...wishes, continuity: setting.value ?? defaults.continuity };
    case 'max_lag_ms':
      return { ...wishes, maxLagMs: setting.value ?? defaults.maxLagMs };
  }
}

export function levelOf(consistency: ConsistencyWish, maxLagMs: number): ConsistencyLevel {
  return consistency === 'bounded' ? { kind: 'bounded', maxLagMs } : { kind: consistency };
}

/** Returns the result of `SHOW understudy.…`. `token` is the session's floor in text form. */
export function showVariable(variable: RouterVariable, wishes: RouterWishes, token: string, last: LastRoute | null): LocalResult {
  const column = `understudy.${variable}`;
  return { columns: [column], rows: [[valueOf(variable, wishes, token, last)]], tag: 'SHOW' };
}

function valueOf(variable: RouterVariable, wishes: RouterWishes, token: string, last: LastRoute | null): string {
  switch (variable) {
    case 'route':
      return wishes.route;
    case 'consistency':
      return wishes.consistency;
    case 'continuity':
      return wishes.continuity;
    case 'max_lag_ms':
      return String(wishes.maxLagMs);
    case 'token':
      return token;
    case 'last_route':
      return last === null ? 'none' : `${last.member}: ${last.because}`;
  }
}

const OPTION = /(?:^|\s)(?:-c\s*|--)understudy\.([a-z_]+)=(?:'([^']*)'|(\S+))/g;

/** The router settings and token of a new session, or the reason why they are invalid. */
export type LoginWishes =
  | { readonly ok: true; readonly wishes: RouterWishes; readonly token: string | null }
  /** `message` is the error that SET would give. */
  | { readonly ok: false; readonly message: string };

/** Configured defaults for sessions that set nothing themselves. */
export interface LevelDefaults {
  readonly continuity: ContinuityWish;
  readonly consistency: ConsistencyWish;
  readonly maxLagMs: number;
  readonly levels: {
    readonly roles: Readonly<Record<string, ConsistencyWish>>;
    readonly databases: Readonly<Record<string, ConsistencyWish>>;
  };
}

/**
 * Computes the router settings of a new session. In order of precedence:
 *
 * 1. `understudy.…` in the startup message, as parameters or as `-c` in `options`.
 * 2. Values stored for the role and database (`stored`, see `LoginFacts`). As in PostgreSQL, invalid ones are ignored.
 * 3. The consistency level configured for the role, then for the database, then for the cluster.
 */
export function wishesAtLogin(
  parameters: ReadonlyMap<string, string>,
  defaults: LevelDefaults,
  stored: readonly string[] = [],
): LoginWishes {
  const user = parameters.get('user') ?? '';
  const { roles, databases } = defaults.levels;
  const consistency = own(roles, user) ?? own(databases, parameters.get('database') ?? user) ?? defaults.consistency;
  let wishes: RouterWishes = { route: 'auto', consistency, continuity: defaults.continuity, maxLagMs: defaults.maxLagMs };
  for (const each of stored) {
    const end = each.indexOf('=');
    const command = routerSet(each.slice(0, end), [each.slice(end + 1)], 'session');
    if (command.kind === 'set' && command.setting.name !== 'token') wishes = applySetting(wishes, command.setting, wishes);
  }
  let token: string | null = null;
  for (const [name, value] of routerParameters(parameters)) {
    const command = routerSet(name, [value], 'session');
    if (command.kind === 'invalid') return { ok: false, message: command.message };
    if (command.kind !== 'set') continue;
    const { setting } = command;
    if (setting.name === 'token') token = setting.value;
    else wishes = applySetting(wishes, setting, wishes);
  }
  return { ok: true, wishes, token };
}

function own<T>(map: Readonly<Record<string, T>>, name: string): T | undefined {
  return Object.hasOwn(map, name) ? map[name] : undefined;
}

function routerParameters(parameters: ReadonlyMap<string, string>): ReadonlyMap<string, string> {
  const found = new Map<string, string>();
  for (const [, name, quoted, plain] of (parameters.get('options') ?? '').matchAll(OPTION))
    found.set(name as string, (quoted ?? plain) as string);
  for (const [name, value] of parameters) if (name.startsWith(ROUTER_PREFIX)) found.set(name.slice(ROUTER_PREFIX.length), value);
  return found;
}
