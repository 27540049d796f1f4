// Builds the postgresql.auto.conf that a server is left with after `understudy release`, when Understudy no longer
// manages it.

import { quoteConfigFileValue } from './settings.ts';

/**
 * These settings are not restored to their values from before the adoption, because the old values refer to servers
 * that may have changed roles since. `understudy release` computes new values instead.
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
 * Returns the postgresql.auto.conf for a server that Understudy stops managing. `originalText` is the file's content
 * from before the adoption. The result contains:
 *
 * 1. The lines of `currentText`.
 * 2. The settings of `originalText` that are missing from `currentText`, except replication settings.
 * 3. `settings`, which override both.
 */
export function renderAutoConfForUnmanagedServer(
  currentText: string,
  originalText: string,
  settings: ReadonlyMap<string, string>,
): string {
  const lines = currentText.split('\n').filter(line => line !== '' && !settings.has(parseSettingName(line) ?? ''));
  const presentNames = new Set(lines.map(parseSettingName));
  const restoredLines = originalText.split('\n').filter(line => {
    const name = parseSettingName(line);
    return name !== null && !presentNames.has(name) && !settings.has(name) && !REPLICATION_SETTINGS.has(name);
  });
  const addedLines = [...settings].map(([name, value]) => `${name} = ${quoteConfigFileValue(value)}`);
  return `${[...lines, ...restoredLines, ...addedLines].join('\n')}\n`;
}
