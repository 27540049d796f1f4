// Reads and edits the text of postgresql.auto.conf, the file that ALTER SYSTEM writes.

import type { PostgresSettings, SettingChanges } from '@understudy/core/cluster';
import { quoteConfigFileValue } from './settings.ts';

/**
 * These settings are not restored to their values from before the adoption, because the old values refer to servers
 * that may have changed roles since. `understudy cluster release` computes new values instead.
 */
const REPLICATION_SETTINGS: ReadonlySet<string> = new Set([
  'primary_conninfo',
  'primary_slot_name',
  'synchronous_standby_names',
  'recovery_target_timeline',
  'sync_replication_slots',
  'synchronized_standby_slots',
]);

const SETTING_LINE = /^\s*([\w.$]+)[=\s]/;

function parseSettingName(line: string): string | null {
  return SETTING_LINE.exec(line)?.[1]?.toLowerCase() ?? null;
}

/** A value is quoted or a single word. Inside quotes, a quote is doubled and a backslash escapes (guc-file.l). */
const ASSIGNMENT = /^\s*([\w.$]+)(?:\s*=\s*|\s+)(?:'((?:[^'\\]|\\.|'')*)'|([^\s#']+))/;
const ESCAPES: Readonly<Record<string, string>> = { b: '\b', f: '\f', n: '\n', r: '\r', t: '\t' };

/** Returns the values by lower-case name. The last line for a name counts, as it does for PostgreSQL. */
export function parseAutoConf(text: string): PostgresSettings {
  const entries = text.split('\n').flatMap(line => {
    const [, name, quoted, word] = ASSIGNMENT.exec(line) ?? [];
    const value = word ?? quoted?.replace(/''|\\(.)/g, (_, escaped = "'") => ESCAPES[escaped] ?? escaped);
    return name === undefined ? [] : [[name.toLowerCase(), value!] as const];
  });
  return Object.fromEntries(entries);
}

/** Returns the text with the changes. Lines that need no change are kept as they are. */
export function withAutoConfChanges(text: string, changes: SettingChanges): string {
  const current = new Map(Object.entries(parseAutoConf(text)));
  const changed = new Map(Object.entries(changes).filter(([name, value]) => (current.get(name) ?? null) !== value));
  if (changed.size === 0) return text;
  const kept = text.split('\n').filter(line => line !== '' && !changed.has(parseSettingName(line) ?? ''));
  const added = [...changed].flatMap(([name, value]) =>
    value === null ? [] : `${name} = ${quoteConfigFileValue(value)}`,
  );
  return `${[...kept, ...added].join('\n')}\n`;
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
