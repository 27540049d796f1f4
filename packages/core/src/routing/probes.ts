// Numbers the probes (queries for a server's current WAL position) that the router sends. A probe returns a position at
// or past every commit that completed before the probe was sent. Sessions therefore need no probes of their own. A
// session that commits notes the ID of the next probe, and all sessions that noted the same ID share that probe's
// result.

/**
 * Counts the probes that were sent to one server and the probes that it answered. The functions in this file mutate the
 * counters in place.
 */
export interface ProbeCounters {
  /** ID of the last probe sent. */
  lastSentId: number;
  /** ID of the last probe answered. */
  lastAnsweredId: number;
}

export function createProbeCounters(): ProbeCounters {
  return { lastSentId: 0, lastAnsweredId: 0 };
}

/**
 * Returns the ID of the next probe. That probe, like any later probe, will return a position at or past everything that
 * has happened on the server so far.
 */
export function nextProbeId(probes: ProbeCounters): number {
  return probes.lastSentId + 1;
}

/** Returns true if probe `probeId` or a later one has been answered. */
export function isProbeAnswered(probes: ProbeCounters, probeId: number): boolean {
  return probes.lastAnsweredId >= probeId;
}

/**
 * Records that a probe is being sent, and returns the probe's ID. If the connection breaks, the probe is never answered
 * and the caller sends another.
 */
export function recordProbeSent(probes: ProbeCounters): number {
  probes.lastSentId++;
  return probes.lastSentId;
}

/** Records that probe `probeId` has been answered. */
export function recordProbeAnswered(probes: ProbeCounters, probeId: number): void {
  if (probeId > probes.lastAnsweredId) probes.lastAnsweredId = probeId;
}
