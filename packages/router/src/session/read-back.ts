// Runs the queries of state/audit.ts and state/session-settings.ts on a session's backend, and records their results in
// the session and on the connection.

import type { BackendConnection } from '../backend/connection.ts';
import type { SessionComponents } from '../frontend/session-components.ts';
import { buildPinAuditQuery, buildSessionAuditQuery, parsePinAuditRow, parseSessionAuditRow } from '../state/audit.ts';
import type { PinAuditResult } from '../state/pins.ts';
import { buildSettingValuesQuery, parseSettingsRow } from '../state/session-settings.ts';
import type { SessionState } from '../state/session-state.ts';

type Components = SessionComponents<'state' | 'backends' | 'catalog'>;
type Values = ReadonlyMap<string, string>;

/** For each backend, the settings that an audit has found to belong to no extension. */
const placeholderNames = new WeakMap<BackendConnection, ReadonlySet<string>>();

/** Queries the values of the settings that the session's statements may have changed. */
export async function readBackSettings(connection: BackendConnection, state: SessionState): Promise<void> {
  const { settings, customSettingNames } = state;
  const query = settings.takeReadBackQuery();
  if (query === null) return;
  const [row] = (await settings.takePrefetchedReadBack(query.sql)) ?? (await connection.query(query.sql));
  const reported = parseSettingsRow(query.names, row);
  for (const { name, value } of reported.filter(each => each.name.includes('.')))
    if (value === null) connection.record({ kind: 'setting-found-undefined', name });
    else customSettingNames.add(name);
  connection.confirmSettings(
    settings.applyReadBack(reported, connection.appliedSettings, connection.loginSettingNames),
  );
}

/** Queries the channels, and the kinds of pins that may have changed. The caller applies the result. */
export async function queryPins(connection: BackendConnection, { pins }: SessionState): Promise<PinAuditResult> {
  const kinds = pins.unverifiedKinds;
  if (kinds.length === 0 && pins.channels.size === 0 && !pins.isListening) return { kinds, pins: [], channels: [] };
  const [row] = await connection.query(buildPinAuditQuery(kinds));
  return recordTemporaryObjects(connection, parsePinAuditRow(kinds, row!));
}

function recordTemporaryObjects(connection: BackendConnection, result: PinAuditResult): PinAuditResult {
  if (result.pins.includes('temporary objects')) connection.statementCache.recordChange('temporary-objects');
  return result;
}

/** Queries all session state. Updates the session's settings, and returns the pins for the caller to apply. */
export async function auditEverything(connection: BackendConnection, components: Components): Promise<PinAuditResult> {
  const { state, backends } = components;
  const [ownNames, names] = listCustomSettings(components);
  state.settings.clearChangedNames();
  const [row] = await connection.query(buildSessionAuditQuery(backends.user.identity.user, names));
  const result = parseSessionAuditRow(row!);
  placeholderNames.set(connection, new Set(result.customSettings.keys()));
  applySettings(connection, state, ownNames, result.settings, result.customSettings);
  // Server-side functions can run DEALLOCATE ALL. They cannot deallocate a single statement, because the router
  // prepares statements under names of its own. The backend therefore has either all of its prepared statements or
  // none.
  if (!result.hasPreparedStatements) connection.statementCache.forgetAll();
  return recordTemporaryObjects(connection, result);
}

/**
 * Queries only the custom settings, which is many times cheaper than pg_settings. Returns false, and changes nothing,
 * if that is not enough: the value of an extension's setting does not show whether the session has set it.
 */
export async function auditCustomSettings(connection: BackendConnection, components: Components): Promise<boolean> {
  const { state } = components;
  const placeholders = placeholderNames.get(connection);
  if (placeholders === undefined || state.settings.mayHaveChangedBuiltinSettings) return false;
  const [ownNames, names] = listCustomSettings(components);
  const [row] = await connection.query(buildSettingValuesQuery(names));
  const values = new Map<string, string>();
  for (const { name, value } of parseSettingsRow(names, row)) if (value !== null) values.set(name, value);
  if (![...values.keys()].every(name => placeholders.has(name))) return false;
  state.settings.clearChangedNames();
  const builtin = new Map([...connection.appliedSettings.values].filter(([name]) => !name.includes('.')));
  applySettings(connection, state, ownNames, builtin, values);
  return true;
}

/** Returns the custom settings that the session may have set, and those together with the ones that functions set. */
function listCustomSettings({ state, catalog }: Components): readonly [own: readonly string[], all: readonly string[]] {
  const own = state.settings.customSettingNames;
  return [own, [...new Set([...own, ...catalog.customSettingNames])]];
}

function applySettings(
  connection: BackendConnection,
  { settings, customSettingNames }: SessionState,
  ownNames: readonly string[],
  listed: Values,
  custom: Values,
): void {
  // A custom setting that is new on this connection must have been defined by this session.
  for (const name of custom.keys())
    if (!connection.leftovers.customSettingNames.has(name) || ownNames.includes(name)) customSettingNames.add(name);
  for (const name of ownNames)
    if (!custom.has(name) && !customSettingNames.has(name))
      connection.record({ kind: 'setting-found-undefined', name });
  connection.record({ kind: 'settings-defined', names: custom.keys() });
  connection.confirmSettings(settings.applyAudit(listed, custom, connection.loginSettingNames));
}
