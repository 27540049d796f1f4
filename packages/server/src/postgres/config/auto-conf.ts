// Builds the postgresql.auto.conf that a server is left with after `understudy release`.

import { quoteSetting } from './settings.ts';

/**
 * These settings are not restored from before the adoption: the servers that they named may have changed roles since.
 * The release sets them again.
 */
const REPLICATION_SETTINGS: ReadonlySet<string> = new Set([
  'primary_conninfo',
  'primary_slot_name',
  'synchronous_standby_names',
  'recovery_target_timeline',
  'sync_replication_slots',
  'synchronized_standby_slots',
]);

const SETTING_LINE = /^\s*([\w.]+)\s*[= ]/;

function parseSettingName(line: string): string | null {
  return SETTING_LINE.exec(line)?.[1]?.toLowerCase() ?? null;
}

/**
 * Returns the postgresql.auto.conf of a released server. It contains the `current` lines, the `original` lines that
 * adoption removed (except replication settings), and `settings`, which override both. Pure.
 */
export function renderReleasedAutoConf(
  current: string,
  original: string,
  settings: ReadonlyMap<string, string>,
): string {
  const lines = current.split('\n').filter(line => line !== '' && !settings.has(parseSettingName(line) ?? ''));
  const present = new Set(lines.map(parseSettingName));
  const restored = original.split('\n').filter(line => {
    const name = parseSettingName(line);
    return name !== null && !present.has(name) && !settings.has(name) && !REPLICATION_SETTINGS.has(name);
  });
  const added = [...settings].map(([name, value]) => `${name} = ${quoteSetting(value)}`);
  return `${[...lines, ...restored, ...added].join('\n')}\n`;
}
