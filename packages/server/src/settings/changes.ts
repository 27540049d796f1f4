// Compares settings on reload, to determine which changes the router can apply while it runs.

import type { Settings } from '@understudy/core/cluster';

/**
 * The keys of changed settings, such as `proxy.poolSize`. PostgreSQL's own settings (`postgres.*`) are not included.
 */
export interface SettingsDiff {
  /** Changes that the router applies while it runs. */
  readonly reloadable: readonly string[];
  /** Changes that take effect only after a restart. */
  readonly needRestart: readonly string[];
}

const RELOADABLE_PREFIXES: readonly string[] = ['proxy.', 'routing.', 'tls.'];
/** This setting is not reloadable, because worker threads and their sockets are created when the router starts. */
const WORKERS_KEY = 'proxy.workers';

export function diffSettings(before: Settings, after: Settings): SettingsDiff {
  const [oldValues, newValues] = [flatten(before), flatten(after)];
  const changed = [...newValues.keys()]
    .filter(key => !key.startsWith('postgres.'))
    .filter(key => JSON.stringify(oldValues.get(key)) !== JSON.stringify(newValues.get(key)));
  return { reloadable: changed.filter(isReloadable), needRestart: changed.filter(key => !isReloadable(key)) };
}

function isReloadable(key: string): boolean {
  return key === 'consistency' || (key !== WORKERS_KEY && RELOADABLE_PREFIXES.some(group => key.startsWith(group)));
}

/** Flattens the settings to dotted keys. Settings have only one level of groups. */
function flatten(settings: Settings): ReadonlyMap<string, unknown> {
  return new Map(
    Object.entries(settings).flatMap(([name, value]: [string, unknown]): (readonly [string, unknown])[] =>
      typeof value === 'object' && value !== null && !Array.isArray(value)
        ? Object.entries(value).map(([key, leaf]) => [`${name}.${key}`, leaf] as const)
        : [[name, value]],
    ),
  );
}

/** The settings that only the creation of a cluster reads. */
const CREATION_KEYS: ReadonlySet<string> = new Set(['replicas', 'user', 'password', 'database', 'init', 'locale']);

/**
 * Names the settings in `file` that a process which started with `running` does not use. Returns null if there is none.
 */
export function describeUnappliedSettings(running: Settings, current: Settings, file: string): string | null {
  const { needRestart } = diffSettings(running, current);
  const groups = [
    ['a new start of Understudy', needRestart.filter(key => !CREATION_KEYS.has(key))],
    ['a new cluster', needRestart.filter(key => CREATION_KEYS.has(key))],
  ] as const;
  const parts = groups.flatMap(([need, keys]) =>
    keys.length === 0 ? [] : [`only ${need} applies ${keys.join(', ')}`],
  );
  return parts.length === 0 ? null : `${file} has changed, but ${parts.join(', and ')}.`;
}

/** Describes the changes for the operator. Returns null if nothing changed. */
export function describeSettingsDiff({ reloadable, needRestart }: SettingsDiff): string | null {
  const atStart = needRestart.filter(key => !CREATION_KEYS.has(key));
  const atCreation = needRestart.filter(key => CREATION_KEYS.has(key));
  const sentences = [
    ...(reloadable.length > 0 ? [`The router applies the change of ${reloadable.join(', ')} now.`] : []),
    ...(atStart.length > 0
      ? [
          `The change of ${atStart.join(', ')} waits for the next start of Understudy: \`understudy down\` and \`understudy up\`, which also restart PostgreSQL. If the router runs separately as \`understudy proxy\`, restart only that process.`,
        ]
      : []),
    ...(atCreation.length > 0 ? [`The change of ${atCreation.join(', ')} applies only to a new cluster.`] : []),
  ];
  return sentences.length === 0 ? null : sentences.join(' ');
}
