// Decides when a replica probes the other members' servers, and summarizes the results for its report. The probes distinguish a network partition from a primary that is merely slow. The agent makes the connections.

import type { FailoverConfig, MemberId, Sight } from '../cluster/index.ts';
import { absenceMs, isLive, reportOf } from './facts.ts';
import type { View } from './view.ts';

/** The outcome of one attempt to connect to another member's server. `refused` means that the machine is reachable but no server listens. `untried` means that the attempt failed locally and shows nothing about the peer. */
export type AttemptOutcome = 'reached' | 'refused' | 'lost' | 'untried';

/** A summary of the successive probes of one member. */
export interface Attempts {
  readonly last: AttemptOutcome;
  /** Number of consecutive probes, up to the last one, that got no response at all. */
  readonly lostInARow: number;
}

/** A single packet can be lost, so a peer counts as unreachable only after this many consecutive lost probes. */
const LOST_ATTEMPTS = 2;

/** Returns a member's probe history after one more probe. */
export function noteAttempt(before: Attempts | undefined, outcome: AttemptOutcome): Attempts {
  return { last: outcome, lostInARow: outcome === 'lost' ? (before?.lostInARow ?? 0) + 1 : 0 };
}

/** Summarizes the probe histories for the member's report. `silentMs` is the time since the last message from the primary. */
export function sightOf(silentMs: number, attempts: ReadonlyMap<MemberId, Attempts>): Sight {
  const those = (fits: (found: Attempts) => boolean): readonly MemberId[] =>
    [...attempts].flatMap(([id, found]) => (fits(found) ? [id] : [])).sort();
  return {
    silentMs,
    reached: those(({ last }) => last === 'reached'),
    refused: those(({ last }) => last === 'refused'),
    lost: those(({ lostInARow }) => lostInARow >= LOST_ATTEMPTS),
  };
}

interface LookoutTimes {
  /** A replica probes all peers when it has received nothing from the primary for this long. */
  readonly silentMs: number;
  /** A replica also probes when the primary has not reported for this long. */
  readonly overdueMs: number;
  /** Interval between probes. */
  readonly intervalMs: number;
  /** Timeout of one probe. */
  readonly limitMs: number;
}

/** Derives the probe timings from the configured timeouts, so that raising those for a slow network also relaxes the probes. */
export function lookoutTimes({ streamVetoMs, heartbeatMs, leaseMs }: FailoverConfig): LookoutTimes {
  return {
    silentMs: streamVetoMs * 0.75,
    overdueMs: heartbeatMs + Math.max(heartbeatMs, leaseMs - 3 * heartbeatMs) / 2,
    intervalMs: streamVetoMs / 16,
    limitMs: streamVetoMs / 6,
  };
}

/** Returns the monotonic time at which the primary's next report is overdue. Returns infinity on the primary itself, and if the primary has never reported. */
export function overdueAtMs({ state: { rule }, members, self, config }: View): number {
  const heard = rule === null || rule.primary === self ? undefined : members[rule.primary];
  return heard === undefined ? Number.POSITIVE_INFINITY : heard.heardAtMs + lookoutTimes(config).overdueMs;
}

/**
 * Returns the members that this member should probe now: either all others or none.
 *
 * Only replicas probe, and only if commits need acknowledgements. They do so while any replica receives nothing from the primary, while the primary is out of contact with the store, or while its report is overdue.
 *
 * @param silentMs Time since this replica last received a message from the primary.
 */
export function lookoutFor(view: View, silentMs: number, nowMs: number): readonly MemberId[] {
  const { rule, members } = view.state;
  if (rule === null || rule.acks === 0 || rule.primary === view.self || reportOf(view, view.self)?.server.kind !== 'replica') return [];
  const least = lookoutTimes(view.config).silentMs;
  const isSilent = (id: MemberId): boolean => isLive(view, id, nowMs) && (reportOf(view, id)?.sight?.silentMs ?? 0) >= least;
  const others = Object.keys(members).filter(id => id !== view.self);
  if (silentMs >= least || absenceMs(view, rule.primary) >= least || others.some(isSilent)) return others;
  // Probe for at most one lease. If it is the store that is down, the primary should not be probed for the whole outage.
  const lateMs = nowMs - overdueAtMs(view);
  return lateMs >= 0 && lateMs < view.config.leaseMs ? others : [];
}
