import type { SessionEffect } from '@understudy/core/sql';
import type { ServerConnection } from '../servers/server-connection.ts';
import { literal } from '../servers/settings-set.ts';
import type { ClientUnit } from '../units/client-unit.ts';
import { isPinning } from './pins.ts';
import type { SessionState } from './session-state.ts';

/*
 * Once anybody has set a setting of an application's own, if only for a transaction, the server knows its name until the connection ends. Asked for it, it says '' from then on, where
 * it had said NULL or an error before (add_placeholder_variable in src/backend/utils/misc/guc.c). Clients who share a connection must not see that of each other.
 */

const isCustom = (name: string | null): name is string => name !== null && name.includes('.');

/** The names that a unit makes known. */
export function namedBy(effects: readonly SessionEffect[]): readonly string[] {
  if (effects.length === 0) return NONE;
  return effects.flatMap(effect => {
    const names = effect.kind === 'set' || effect.kind === 'reset' || effect.kind === 'set-config';
    return names && isCustom(effect.name) ? [effect.name] : NONE;
  });
}

const NONE: readonly string[] = [];

/** Whether the answer, or that of a later statement that is bound to the same connection, may tell which names are known. `codeAsks`: the database's definitions ask for settings. */
export function asksForSettings({ texts, statements, effects }: ClientUnit, inTransaction: boolean, codeAsks: boolean): boolean {
  if (effects.some(isPinning)) return true;
  if (inTransaction || statements.some(({ kind }) => kind === 'transaction' || (codeAsks && kind !== 'session'))) return true;
  return texts.some(
    ({ unit }) =>
      unit.functions.some(({ name }) => name === 'current_setting') ||
      unit.statements.some(({ reason }) => reason.code === 'do-block' || (reason.code === 'show' && isCustom(reason.detail))),
  );
}

/** The client has used settings that are not in force any more. */
export function hasNamesLeft({ settings, settingNames }: SessionState): boolean {
  for (const name of settingNames) if (!settings.current.values.has(name)) return true;
  return false;
}

/** The connection knows a name that the client has never used, and the unit does not set. */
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

/** Makes names known on the connection that the client has used elsewhere. Null: there are none. */
export function tellNames(connection: ServerConnection, { settingNames }: SessionState): Promise<void> | null {
  const missing = [...settingNames].filter(name => !connection.settingNames.has(name));
  if (missing.length === 0) return null;
  for (const name of missing) connection.settingNames.add(name);
  const sql = `SELECT ${missing.map(name => `pg_catalog.set_config(${literal(name)}, '', false)`).join(', ')}`;
  // Where a library has taken the prefix meanwhile, the name means something else.
  return connection.ask(sql).then(
    () => undefined,
    () => undefined,
  );
}
