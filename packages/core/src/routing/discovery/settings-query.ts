// Reads the settings of an external server that can change the result of a query. Any role may do that.

import { normalizeSettingValue, RESULT_SETTINGS } from '../../cluster/cluster-settings.ts';
import { getInternalSessionSettings } from '../../cluster/managed-roles.ts';

const OVERRIDDEN = ['search_path', ...Object.keys(getInternalSessionSettings(null))].filter(name =>
  RESULT_SETTINGS.includes(name),
);

/** The router's own values are undone for this transaction, because they hide where the server's come from. */
export const RESULT_SETTINGS_QUERY: string = `${OVERRIDDEN.map(name => `SET LOCAL ${name} TO DEFAULT;`).join(' ')}
  SELECT name, setting, source FROM pg_catalog.pg_settings
  WHERE pg_catalog.lower(name COLLATE pg_catalog."C") OPERATOR(pg_catalog.=) ANY ('{${RESULT_SETTINGS.join()}}'::pg_catalog.text[])
    OR (name OPERATOR(pg_catalog.~~) '%.%' AND context OPERATOR(pg_catalog.=) 'user'
      AND (setting OPERATOR(pg_catalog.<>) COALESCE(boot_val, '') OR source OPERATOR(pg_catalog.~) 'user|database|global'))`;

const SERVER_WIDE_SOURCE = /^(?:default|override|configuration file|command line|environment variable)$/;

/**
 * Returns the settings for `listSettingsThatChangeAnswers`. A value of the role, the database or the login is the same
 * on all servers, and becomes an empty string, which is not compared.
 */
export function parseResultSettings(rows: readonly (readonly (string | null)[])[]): Readonly<Record<string, string>> {
  return Object.fromEntries(
    rows.map(([spelling, value, source]) => {
      const name = spelling!.toLowerCase();
      return [name, SERVER_WIDE_SOURCE.test(source!) ? `'${normalizeSettingValue(name, value ?? '')}'` : ''];
    }),
  );
}
