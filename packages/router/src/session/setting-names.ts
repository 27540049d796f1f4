// Keeps custom setting names (such as `app.tenant`) from leaking between clients that share a connection.
//
// Once a custom setting has been set, even for one transaction, the backend keeps its name until it exits. Reading it then returns '' where it used to return NULL or an error (add_placeholder_variable in src/backend/utils/misc/guc.c). The router therefore tracks the names that each session and each connection has defined.

import type { SessionEffect } from '@understudy/core/sql';
import type { ServerConnection } from '../servers/server-connection.ts';
import { literal } from '../servers/settings-set.ts';
import type { ClientUnit } from '../units/client-unit.ts';
import { isPinning } from './pins.ts';
import type { SessionState } from './session-state.ts';


const isCustom = (name: string | null): name is string => name !== null && name.includes('.');

/** Returns the custom setting names that these effects define. */
export function namedBy(effects: readonly SessionEffect[]): readonly string[] {
  if (effects.length === 0) return NONE;
  return effects.flatMap(effect => {
    const names = effect.kind === 'set' || effect.kind === 'reset' || effect.kind === 'set-config';
    return names && isCustom(effect.name) ? [effect.name] : NONE;
  });
}

const NONE: readonly string[] = [];

/** Returns true if the request, or a later statement tied to the same connection, may reveal which custom names are defined. `codeReadsSettings` means that code stored in the database reads settings. */
export function asksForSettings({ texts, statements, effects }: ClientUnit, inTransaction: boolean, codeAsks: boolean): boolean {
  if (effects.some(isPinning)) return true;
  if (inTransaction || statements.some(({ kind }) => kind === 'transaction' || (codeAsks && kind !== 'session'))) return true;
  return texts.some(
    ({ unit }) =>
      unit.functions.some(({ name }) => name === 'current_setting') ||
      unit.statements.some(({ reason }) => reason.code === 'do-block' || (reason.code === 'show' && isCustom(reason.detail))),
  );
}

/** Returns true if the client has used custom settings that are no longer set. */
export function hasNamesLeft({ settings, settingNames }: SessionState): boolean {
  for (const name of settingNames) if (!settings.current.values.has(name)) return true;
  return false;
}

/** Returns true if the connection defines a custom name that the client has never used and the request does not set. */
export function hasStrangeNames(
  { settingNames }: ServerConnection,
  { settings, settingNames: own }: SessionState,
  unit: ClientUnit | null,
): boolean {
  if (settingNames.size === 0) return false;
  const set = unit === null ? NONE : namedBy(unit.effects);
  for (const name of settingNames) if (!own.has(name) && !settings.current.values.has(name) && !set.includes(name)) return true;
  return false;
}

/** Defines on this connection the custom names that the client has used on others. Returns null if none is missing. */
export function tellNames(connection: ServerConnection, { settingNames }: SessionState): Promise<void> | null {
  const missing = [...settingNames].filter(name => !connection.settingNames.has(name));
  if (missing.length === 0) return null;
  for (const name of missing) connection.settingNames.add(name);
  const sql = `SELECT ${missing.map(name => `pg_catalog.set_config(${literal(name)}, '', false)`).join(', ')}`;
  // Ignore errors: a library may have reserved the prefix meanwhile, which gives the name another meaning.
  return connection.ask(sql).then(
    () => undefined,
    () => undefined,
  );
}
