// Builds the postgresql.auto.conf that a server is left with after `understudy release`.

import { quoteSetting } from '../settings.ts';

/** These settings are not restored from before the adoption: the servers that they named may have changed roles since. The release sets them again. */
const STREAMING: ReadonlySet<string> = new Set([
  'primary_conninfo',
  'primary_slot_name',
  'synchronous_standby_names',
  'recovery_target_timeline',
  'sync_replication_slots',
  'synchronized_standby_slots',
]);

const SETTING = /^\s*([\w.]+)\s*[= ]/;

function nameIn(line: string): string | null {
  return SETTING.exec(line)?.[1]?.toLowerCase() ?? null;
}

/** Returns the postgresql.auto.conf of a released server. It contains the `current` lines, the `original` lines that adoption removed (except replication settings), and `settings`, which override both. Pure. */
export function releasedAutoConf(now: string, before: string, settings: ReadonlyMap<string, string>): string {
  const lines = now.split('\n').filter(line => line !== '' && !settings.has(nameIn(line) ?? ''));
  const present = new Set(lines.map(nameIn));
  const back = before.split('\n').filter(line => {
    const name = nameIn(line);
    return name !== null && !present.has(name) && !settings.has(name) && !STREAMING.has(name);
  });
  const added = [...settings].map(([name, value]) => `${name} = ${quoteSetting(value)}`);
  return `${[...lines, ...back, ...added].join('\n')}\n`;
}
