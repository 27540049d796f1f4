// Applies a session's settings to a pooled backend connection, and removes them again.

import { StatementRefused } from './refusals.ts';
import type { ServerConnection } from './server-connection.ts';
import { SettingsSet, settingsPatch } from './settings-set.ts';

/** Functions cache the plans of their statements, including the values of constants at planning time. '01/02/2020' is a different day under another DateStyle. */
const FORGET_PLANS = 'DISCARD PLANS';

const INSUFFICIENT_PRIVILEGE = '42501';

/** Discards the cached plans that functions made for a previous client. */
export async function forgetPlans(connection: ServerConnection): Promise<void> {
  await connection.ask(FORGET_PLANS);
  connection.hasOldPlans = false;
}

/** Reapplies settings that the connection's own session has reset to the server's defaults. Cached plans are kept, as on a plain server. */
export async function restoreSettings(connection: ServerConnection, wanted: SettingsSet): Promise<void> {
  await connection.ask(settingsPatch(connection.applied, wanted) ?? '');
  connection.applied = wanted;
}

/** Changes the connection's settings to `wanted`, and discards cached plans if they may depend on the old settings. */
export async function applySettings(connection: ServerConnection, wanted: SettingsSet): Promise<void> {
  const patch = settingsPatch(connection.applied, wanted);
  if (patch === null) return connection.hasOldPlans ? forgetPlans(connection) : undefined;
  for (const name of wanted.values.keys()) if (name.includes('.')) connection.settingNames.add(name);
  const areReadOtherwise = connection.hasOldPlans || connection.applied.parseScope !== wanted.parseScope;
  const tell = (sql: string | null): Promise<unknown> => connection.ask(areReadOtherwise ? `${sql}; ${FORGET_PLANS}` : `${sql}`);
  try {
    await tell(patch);
  } catch (error) {
    if (!(error instanceof StatementRefused) || error.fields.code !== INSUFFICIENT_PRIVILEGE || !wanted.values.has('role')) throw error;
    // Retry with the role set first, since it may have privileges that the login user lacks.
    await tell(settingsPatch(connection.applied, wanted, 'role'));
  }
  connection.hasOldPlans = false;
  connection.applied = wanted;
}

/** Resets all settings of the previous session, including those that the router does not know about. */
export async function resetSettings(connection: ServerConnection): Promise<void> {
  await connection.ask(`RESET SESSION AUTHORIZATION; RESET ROLE; RESET ALL; ${FORGET_PLANS}`);
  connection.hasOldPlans = false;
  connection.applied = SettingsSet.EMPTY;
  connection.tainted = false;
}
