// Plans the search for a changed setting that keeps a server from starting. PostgreSQL's message often names no
// setting, so the evidence is a trial: the server starts once the setting has its previous value again.

import { listChangedSettings, type PostgresSettings, type SettingChanges } from '../../cluster/index.ts';
import type { AgentView } from '../model/view.ts';
import { getLiveReports } from '../model/view-queries.ts';

/** Each trial is a start of the server, so at most this many settings are tried singly. */
const MAX_SINGLE_TRIALS = 16;
/** A reload survives a bad value of these settings, but a start fails with a message that does not name them. */
const CHECKED_AT_START = /^(ssl|log_directory$|log_filename$)/;

/** A server's settings, by their source. */
export interface SettingSources {
  /** From `understudy config set` and ALTER SYSTEM. */
  readonly cluster: SettingChanges;
  /** From `postgres:` in this machine's configuration file. */
  readonly file: PostgresSettings;
}

/** Returns the names of the cluster's settings that have changed since the server started with `started`. */
export function listUntriedSettings(started: SettingSources, wanted: SettingSources): readonly string[] {
  return Object.keys(wanted.cluster).filter(name => wanted.cluster[name] !== (started.cluster[name] ?? null));
}

/**
 * Returns the sets of settings to try with their previous values, in order. Each changed setting is tried alone, so
 * that no other is rolled back with it. Then all that await a restart are tried together.
 *
 * A setting of the cluster is left out if the running primary has started with it. The application may rely on it
 * already, and the fault is then in this member's machine.
 *
 * A `reloadable` setting is left out unless `cause`, PostgreSQL's message, names it. It may have been in effect for
 * months, and would be blamed if a passing fault ended during its trial.
 */
export function planRollbackTrials(
  view: AgentView,
  started: SettingSources,
  wanted: SettingSources,
  { cause, reloadable }: { readonly cause: string; readonly reloadable: readonly string[] },
  nowMs: number,
): readonly (readonly string[])[] {
  const reports = getLiveReports(view, nowMs);
  const primary = view.members[view.state.rule?.primary ?? view.self]?.report;
  const changed = new Set([
    ...listUntriedSettings(started, wanted).filter(name => primary?.untriedSettings?.includes(name)),
    ...listChangedSettings(started.file, wanted.file),
  ]);
  const suspects = [...changed].filter(
    name => !reloadable.includes(name) || CHECKED_AT_START.test(name) || cause.toLowerCase().includes(name),
  );
  const pendingNames = [...reports.values()].flatMap(report => report.pendingRestart ?? []);
  const pending = suspects.filter(name => pendingNames.some(each => each.toLowerCase() === name));
  const singles = [...new Set([...pending, ...suspects])].slice(0, MAX_SINGLE_TRIALS).map(name => [name]);
  return pending.length > 1 ? [...singles, pending] : singles;
}

/**
 * Returns the changes that give `names` their values in `started` again. A setting is left out unless it still has the
 * value that it had in `failed`, so an operator's correction takes effect.
 */
export function findRollbackChanges(
  names: readonly string[],
  started: SettingChanges,
  failed: SettingChanges,
  wanted: SettingChanges,
): SettingChanges {
  const valueIn = (settings: SettingChanges, name: string): string | null => settings[name] ?? null;
  return Object.fromEntries(
    names
      .filter(
        name => valueIn(wanted, name) === valueIn(failed, name) && valueIn(wanted, name) !== valueIn(started, name),
      )
      .map(name => [name, valueIn(started, name)]),
  );
}
