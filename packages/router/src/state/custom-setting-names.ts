// Keeps custom setting names (such as `app.tenant`) from leaking between clients that share a connection.
//
// Once a custom setting has been set, even for one transaction, the name stays defined until the backend exits. Reading
// the setting then returns '' instead of NULL or an error (add_placeholder_variable in src/backend/utils/misc/guc.c).
// The router therefore tracks the names that each session and each connection has defined.

import type { SessionEffect } from '@understudy/core/sql';
import type { BackendConnection } from '../backend/connection.ts';
import { quoteAsciiLiteral } from '../backend/settings-set.ts';
import type { ClientRequest } from '../requests/client-request.ts';
import { pinsSessionToBackend } from './pins.ts';
import type { SessionState } from './session-state.ts';

const isCustom = (name: string | null): name is string => name !== null && name.includes('.');

/** Returns the custom setting names that these effects define. */
export function customSettingNamesDefinedBy(effects: readonly SessionEffect[]): readonly string[] {
  if (effects.length === 0) return NO_NAMES;
  return effects.flatMap(effect => {
    const hasSettingName = effect.kind === 'set' || effect.kind === 'reset' || effect.kind === 'set-config';
    return hasSettingName && isCustom(effect.name) ? [effect.name] : NO_NAMES;
  });
}

const NO_NAMES: readonly string[] = [];

/**
 * Returns true if the request may reveal which custom setting names are defined. The request may read a setting itself,
 * through current_setting(), SHOW or a DO block. Or it may keep the session on this connection, through a transaction
 * or a temporary table for example, so that later statements can read one. `codeReadsSettings` is true if any function,
 * policy or view in the database reads a setting.
 */
export function mayReadCustomSettings(
  { texts, statements, effects }: ClientRequest,
  inTransaction: boolean,
  codeReadsSettings: boolean,
): boolean {
  if (effects.some(pinsSessionToBackend)) return true;
  if (
    inTransaction ||
    statements.some(({ kind }) => kind === 'transaction' || (codeReadsSettings && kind !== 'session'))
  )
    return true;
  return texts.some(
    ({ parsed }) =>
      parsed.functions.some(({ name }) => name === 'current_setting') ||
      parsed.statements.some(
        ({ reason }) => reason.code === 'do-block' || (reason.code === 'show' && isCustom(reason.detail)),
      ),
  );
}

/** Returns true if the client has used custom settings that are no longer set. */
export function hasCustomSettingsNoLongerSet({ settings, customSettingNames }: SessionState): boolean {
  for (const name of customSettingNames) if (!settings.current.values.has(name)) return true;
  return false;
}

/** Returns true if the connection defines a custom name that the client has never used and the request does not set. */
export function hasCustomSettingsFromOtherClients(
  { customSettingNames }: BackendConnection,
  { settings, customSettingNames: sessionNames }: SessionState,
  request: ClientRequest | null,
): boolean {
  if (customSettingNames.size === 0) return false;
  const definedByRequest = request === null ? NO_NAMES : customSettingNamesDefinedBy(request.effects);
  for (const name of customSettingNames)
    if (!sessionNames.has(name) && !settings.current.values.has(name) && !definedByRequest.includes(name)) return true;
  return false;
}

/**
 * Defines on this connection the custom setting names that the client has used on other connections. Returns null if
 * none is missing.
 */
export function defineMissingSettingNames(
  connection: BackendConnection,
  { customSettingNames }: SessionState,
): Promise<void> | null {
  const missing = [...customSettingNames].filter(name => !connection.customSettingNames.has(name));
  if (missing.length === 0) return null;
  for (const name of missing) connection.customSettingNames.add(name);
  const sql = `SELECT ${missing.map(name => `pg_catalog.set_config(${quoteAsciiLiteral(name)}, '', false)`).join(', ')}`;
  // Ignore errors. A library loaded on this connection may have reserved the prefix, and the name then cannot be
  // defined.
  return connection.query(sql).then(
    () => undefined,
    () => undefined,
  );
}
