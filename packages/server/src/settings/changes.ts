// Compares settings on reload, to determine which changes the router can apply while it runs.

import type { Settings } from '@understudy/core/cluster';

/** The keys of changed settings, such as `proxy.poolSize`. PostgreSQL's own settings are handled separately. */
export interface SettingsChange {
  /** Changes that the router applies while it runs. */
  readonly atOnce: readonly string[];
  /** Changes that take effect only after a restart. */
  readonly later: readonly string[];
}

const GROUPS: readonly string[] = ['proxy.', 'routing.', 'tls.'];
/** Not reloadable: worker threads and their sockets are created when the router starts. */
const AT_START = 'proxy.workers';

export function settingsChange(before: Settings, after: Settings): SettingsChange {
  const [old, now] = [flat(before), flat(after)];
  const changed = [...now.keys()]
    .filter(key => !key.startsWith('postgres.'))
    .filter(key => JSON.stringify(old.get(key)) !== JSON.stringify(now.get(key)));
  return { atOnce: changed.filter(isTakenAtOnce), later: changed.filter(key => !isTakenAtOnce(key)) };
}

function isTakenAtOnce(key: string): boolean {
  return key === 'consistency' || (key !== AT_START && GROUPS.some(group => key.startsWith(group)));
}

/** Flattens the settings to dotted keys. Settings have only one level of groups. */
function flat(settings: Settings): ReadonlyMap<string, unknown> {
  return new Map(
    Object.entries(settings).flatMap(([name, value]: [string, unknown]): (readonly [string, unknown])[] =>
      typeof value === 'object' && value !== null && !Array.isArray(value)
        ? Object.entries(value).map(([key, leaf]) => [`${name}.${key}`, leaf] as const)
        : [[name, value]],
    ),
  );
}

/** Describes the changes for the operator. Returns null if nothing changed. */
export function describeChange({ atOnce, later }: SettingsChange): string | null {
  const sentences = [
    ...(atOnce.length > 0 ? [`The router takes on ${atOnce.join(', ')}.`] : []),
    ...(later.length > 0 ? [`Only a restart takes on ${later.join(', ')}.`] : []),
  ];
  return sentences.length === 0 ? null : sentences.join(' ');
}
