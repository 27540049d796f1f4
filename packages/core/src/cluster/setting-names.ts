// Recognizes names that PostgreSQL would accept as an application's setting, such as `app.tenant`, although the
// operator has meant another setting. Such a name would do nothing.

import { MAX_COPY_RATE_SETTING } from './postgres-settings.ts';
import { SETTING_KEYS, type SettingKey } from './settings.ts';

/** The paths that lead to PostgreSQL's settings in understudy.yaml and in Patroni's file. */
const POSTGRES_PREFIX = /^((postgres|postgresql|parameters)\.)+/;

/** Ignores case, as PostgreSQL does for its own settings. */
export const findSettingKey = (name: string): SettingKey | undefined =>
  SETTING_KEYS.find(key => key.toLowerCase() === name.toLowerCase());

/** Returns a phrase to append to the lower-case `name` if it would do nothing as a PostgreSQL setting, or else null. */
export function findMisplacedSetting(name: string): string | null {
  if (POSTGRES_PREFIX.test(name)) return `would do nothing: the setting's name is ${name.replace(POSTGRES_PREFIX, '')}`;
  if (name.startsWith('understudy.') && name !== MAX_COPY_RATE_SETTING) {
    const leaf = name.slice('understudy.'.length).replaceAll('_', '');
    const key = findSettingKey(leaf) ?? findSettingKey(`routing.${leaf}`);
    return `would do nothing on a server${key === undefined ? '' : `: the cluster's setting is ${key}`}`;
  }
  const key = name.includes('.') ? findSettingKey(name) : undefined;
  return key === undefined ? null : `would do nothing on a server: ${key} belongs outside \`postgres\``;
}
