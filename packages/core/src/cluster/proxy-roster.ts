// Decides which proxies a cluster on several machines expects to be running. A proxy's report expires with its process,
// so without this list a crashed proxy would leave no trace.

/** Bounds the cluster state, because a proxy chooses its own name. */
const MAX_PROXIES = 256;

export interface ProxySightings {
  /** The proxies that report, and are not stopping. */
  readonly running: readonly string[];
  /** The proxies that were stopped on purpose, or have been missing for so long that they count as retired. */
  readonly retired: readonly string[];
}

/** Returns the sorted names. A proxy with a new name takes the place of a missing one, as a new pod does. */
export function updateProxyRoster(roster: readonly string[], { running, retired }: ProxySightings): readonly string[] {
  const newCount = running.filter(name => !roster.includes(name)).length;
  const missing = roster.filter(name => !running.includes(name) && !retired.includes(name));
  return [...running, ...missing.slice(newCount)].sort().slice(0, MAX_PROXIES);
}
