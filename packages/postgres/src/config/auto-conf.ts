// Reads and edits the text of postgresql.auto.conf, the file that ALTER SYSTEM writes.

import type { PostgresSettings, SettingChanges } from '@understudy/core/cluster';
import { quoteConfigFileValue } from './settings.ts';

const SETTING_LINE = /^\s*([\w.$]+)[=\s]/;

/** A value is quoted or a single word. Inside quotes, a quote is doubled and a backslash escapes (guc-file.l). */
const ASSIGNMENT = /^\s*([\w.$]+)(?:\s*=\s*|\s+)(?:'((?:[^'\\]|\\.|'')*)'|([^\s#']+))/;
const ESCAPES: Readonly<Record<string, string>> = { b: '\b', f: '\f', n: '\n', r: '\r', t: '\t' };

/** Returns the values by lower-case name. The last line for a name counts, as it does for PostgreSQL. */
export function parseAutoConf(text: string): PostgresSettings {
  const entries = text.split('\n').flatMap(line => {
    const [, name, quoted, word] = ASSIGNMENT.exec(line) ?? [];
    const value = word ?? quoted?.replace(/''|\\(.)/g, (_, escaped = "'") => ESCAPES[escaped] ?? escaped);
    return name === undefined || value === undefined ? [] : [[name.toLowerCase(), value] as const];
  });
  return Object.fromEntries(entries);
}

/** Returns the text with the changes. Lines that need no change are kept as they are. */
export function withAutoConfChanges(text: string, changes: SettingChanges): string {
  const current = new Map(Object.entries(parseAutoConf(text)));
  const changed = new Map(Object.entries(changes).filter(([name, value]) => (current.get(name) ?? null) !== value));
  if (changed.size === 0) return text;
  const kept = text
    .split('\n')
    .filter(line => line !== '' && !changed.has(SETTING_LINE.exec(line)?.[1]?.toLowerCase() ?? ''));
  const added = [...changed].flatMap(([name, value]) =>
    value === null ? [] : `${name} = ${quoteConfigFileValue(value)}`,
  );
  return `${[...kept, ...added].join('\n')}\n`;
}
