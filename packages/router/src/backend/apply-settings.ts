// Runs the steps with which `decideCheckout` makes a pooled connection match a session.

import { type ResetStep, type SessionIdentity } from '@understudy/core/routing';
import type { BackendConnection } from './connection.ts';
import { StatementRefused } from './errors.ts';
import { buildSettingsSql, quoteAsciiLiteral, SettingValueMap } from './settings-set.ts';

/**
 * PL/pgSQL and SQL functions cache the plans of their statements. The constants in a plan were parsed under the
 * settings in effect at planning time. For example, '01/02/2020' is a different day under another DateStyle. Cached
 * plans must therefore be discarded when such settings change.
 */
const DISCARD_PLANS = 'DISCARD PLANS';

const INSUFFICIENT_PRIVILEGE = '42501';

/**
 * Runs one step on an idle connection, and records its effect in the connection's leftovers. `settings` are those of
 * `session`. Rejects with `StatementRefused` or a connection error.
 */
export async function runResetStep(
  connection: BackendConnection,
  step: ResetStep,
  session: SessionIdentity,
  settings: SettingValueMap,
): Promise<void> {
  switch (step.kind) {
    case 'discard-sequences':
      await connection.query('DISCARD SEQUENCES');
      return connection.record({ kind: step.kind, session });
    case 'reset-settings':
      await connection.query(`RESET SESSION AUTHORIZATION; RESET ROLE; RESET ALL; ${DISCARD_PLANS}`);
      connection.confirmSettings(SettingValueMap.EMPTY);
      return connection.record({ kind: step.kind, session });
    case 'apply-settings':
      return await applySettings(connection, settings);
    case 'discard-plans':
      await connection.query(DISCARD_PLANS);
      return connection.record({ kind: step.kind, session });
    case 'define-settings':
      return await defineSettingNames(connection, step.names);
    default:
      step satisfies never;
  }
}

/**
 * Applies `wanted` again after the connection's current client has reset the settings to the server's defaults. Cached
 * plans are kept, as they would be on a direct connection to PostgreSQL.
 */
export async function reapplySettings(connection: BackendConnection, wanted: SettingValueMap): Promise<void> {
  await connection.query(buildSettingsSql(connection.appliedSettings, wanted) ?? '');
  connection.confirmSettings(wanted);
}

/** Changes the connection's settings to `wanted`, and discards cached plans if they may depend on the old settings. */
export async function applySettings(connection: BackendConnection, wanted: SettingValueMap): Promise<void> {
  const settingsSql = buildSettingsSql(connection.appliedSettings, wanted);
  if (settingsSql === null) return;
  connection.record({ kind: 'settings-defined', names: wanted.values.keys() });
  const mustDiscardPlans =
    connection.leftovers.hasStalePlans || connection.appliedSettings.parserSettingsKey !== wanted.parserSettingsKey;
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
  connection.record({ kind: 'stale-plans-discarded' });
  connection.confirmSettings(wanted);
}

/**
 * Defines custom settings, so that they read as '' and not as NULL. A setting that has a value, such as the role's
 * default, keeps it. Never rejects.
 */
async function defineSettingNames(connection: BackendConnection, names: readonly string[]): Promise<void> {
  connection.record({ kind: 'settings-defined', names });
  const calls = names
    .map(quoteAsciiLiteral)
    .map(name => `COALESCE(pg_catalog.current_setting(${name}, true), pg_catalog.set_config(${name}, '', false))`);
  // A library loaded on this connection may have reserved the prefix, and the name then cannot be defined.
  await connection.query(`SELECT ${calls.join(', ')}`).catch(() => undefined);
}
