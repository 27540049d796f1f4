// Applies a session's settings to a pooled backend connection, and removes them again.

import type { BackendConnection } from './connection.ts';
import { StatementRefused } from './errors.ts';
import { buildSettingsSql, SettingValueMap } from './settings-set.ts';

/**
 * PL/pgSQL and SQL functions cache the plans of their statements. The constants in a plan were parsed under the
 * settings in effect at planning time. For example, '01/02/2020' is a different day under another DateStyle. Cached
 * plans must therefore be discarded when such settings change.
 */
const DISCARD_PLANS = 'DISCARD PLANS';

const INSUFFICIENT_PRIVILEGE = '42501';

/** Discards the plans that functions cached while a previous client used the connection. */
export async function discardPlans(connection: BackendConnection): Promise<void> {
  await connection.query(DISCARD_PLANS);
  connection.hasStalePlans = false;
}

/**
 * Applies `wanted` again after the connection's current client has reset the settings to the server's defaults. Cached
 * plans are kept, as they would be on a direct connection to PostgreSQL.
 */
export async function reapplySettings(connection: BackendConnection, wanted: SettingValueMap): Promise<void> {
  await connection.query(buildSettingsSql(connection.appliedSettings, wanted) ?? '');
  connection.appliedSettings = wanted;
}

/** Changes the connection's settings to `wanted`, and discards cached plans if they may depend on the old settings. */
export async function applySettings(connection: BackendConnection, wanted: SettingValueMap): Promise<void> {
  const settingsSql = buildSettingsSql(connection.appliedSettings, wanted);
  if (settingsSql === null) return connection.hasStalePlans ? discardPlans(connection) : undefined;
  for (const name of wanted.values.keys()) if (name.includes('.')) connection.customSettingNames.add(name);
  const mustDiscardPlans =
    connection.hasStalePlans || connection.appliedSettings.parserSettingsKey !== wanted.parserSettingsKey;
  const run = (sql: string | null): Promise<unknown> =>
    connection.query(mustDiscardPlans ? `${sql}; ${DISCARD_PLANS}` : `${sql}`);
  try {
    await run(settingsSql);
  } catch (error) {
    if (
      !(error instanceof StatementRefused) ||
      error.fields.code !== INSUFFICIENT_PRIVILEGE ||
      !wanted.values.has('role')
    )
      throw error;
    // The login user may lack the privilege to change one of the settings. Retry with `role` set first, because that
    // role may have the privilege.
    await run(buildSettingsSql(connection.appliedSettings, wanted, 'role'));
  }
  connection.hasStalePlans = false;
  connection.appliedSettings = wanted;
}

/** Resets all settings of the previous session, including those that the router does not know about. */
export async function resetSettings(connection: BackendConnection): Promise<void> {
  await connection.query(`RESET SESSION AUTHORIZATION; RESET ROLE; RESET ALL; ${DISCARD_PLANS}`);
  connection.hasStalePlans = false;
  connection.appliedSettings = SettingValueMap.EMPTY;
  connection.mayHaveUntrackedSettings = false;
}
