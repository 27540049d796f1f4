// Decides which proxies a cluster on several machines expects to be running. A proxy's report expires with its process,
// so without this list a crashed proxy would leave no trace.

/** Bounds the cluster state, because a proxy chooses its own name. */
const MAX_PROXIES = 256;

export interface ProxySightings {
  /** The proxies that report, and are not stopping. */
  readonly running: readonly string[];
  /** The proxies that were stopped on purpose, or have been missing for so long that they count as retired. */
  readonly retired: readonly string[];
  /** Returns true if the proxy `listed` has reported again since the first report of `added`. */
  readonly hasRunBeside: (listed: string, added: string) => boolean;
}

/**
 * Returns the sorted names. A proxy with a new name takes the place of a missing one, as a new pod does. A report
 * outlives its proxy by some seconds, and by all the time that etcd is stopped. A new name is therefore added only once
 * each listed proxy has reported again or is missing.
 */
export function updateProxyRoster(roster: readonly string[], sightings: ProxySightings): readonly string[] {
  const { running, retired, hasRunBeside } = sightings;
  const kept = roster.filter(name => running.includes(name));
  const added = running.filter(name => !roster.includes(name) && kept.every(listed => hasRunBeside(listed, name)));
  const missing = roster.filter(name => !running.includes(name) && !retired.includes(name));
  return [...kept, ...added, ...missing.slice(added.length)].sort().slice(0, MAX_PROXIES);
}
