import { StatementRefused } from './refusals.ts';
import type { ServerConnection } from './server-connection.ts';
import { SettingsSet, settingsPatch } from './settings-set.ts';

/** Functions keep the plans of their statements, with the values that constants had when these were made: '01/02/2020' is another day under another DateStyle. */
const FORGET_PLANS = 'DISCARD PLANS';

const INSUFFICIENT_PRIVILEGE = '42501';

/** Has code that ran for another client planned anew for the next one. */
export async function forgetPlans(connection: ServerConnection): Promise<void> {
  await connection.ask(FORGET_PLANS);
  connection.hasOldPlans = false;
}

/** Sets again what the connection's own session has reset to the server's defaults. Its plans stay, as they would on a server. */
export async function restoreSettings(connection: ServerConnection, wanted: SettingsSet): Promise<void> {
  await connection.ask(settingsPatch(connection.applied, wanted) ?? '');
  connection.applied = wanted;
}

/** Gives the connection the session's settings. */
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
    // The session's role may be allowed what its user is not.
    await tell(settingsPatch(connection.applied, wanted, 'role'));
  }
  connection.hasOldPlans = false;
  connection.applied = wanted;
}

/** Takes back every setting of the session before, known or not. */
export async function resetSettings(connection: ServerConnection): Promise<void> {
  await connection.ask(`RESET SESSION AUTHORIZATION; RESET ROLE; RESET ALL; ${FORGET_PLANS}`);
  connection.hasOldPlans = false;
  connection.applied = SettingsSet.EMPTY;
  connection.tainted = false;
}
