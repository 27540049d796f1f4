import type { FailoverConfig, MemberId, Sight } from '../cluster/index.ts';
import { absenceMs, isLive, reportOf } from './facts.ts';
import type { View } from './view.ts';

/** What one attempt to connect to another member's server came to: `refused` shows a way to the machine, and no server; `untried`: it failed on this side, and shows nothing. */
export type AttemptOutcome = 'reached' | 'refused' | 'lost' | 'untried';

/** What the attempts to one member have come to, one after the other. */
export interface Attempts {
  readonly last: AttemptOutcome;
  /** So many of them in a row, the last one included, got no answer at all. */
  readonly lostInARow: number;
}

/** One packet may be lost: so many attempts in a row show that nothing comes through. */
const LOST_ATTEMPTS = 2;

export function noteAttempt(before: Attempts | undefined, outcome: AttemptOutcome): Attempts {
  return { last: outcome, lostInARow: outcome === 'lost' ? (before?.lostInARow ?? 0) + 1 : 0 };
}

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
  /** A replica tries everybody when it has not heard the primary for this long. */
  readonly silentMs: number;
  /** It does so, too, when the primary has not reported for this long. */
  readonly overdueMs: number;
  /** From one attempt to the next. */
  readonly intervalMs: number;
  /** How long one may take. */
  readonly limitMs: number;
}

/** Shares of the operator's time-outs: whoever makes those longer for a slow network gets more patience here, too. */
export function lookoutTimes({ streamVetoMs, heartbeatMs, leaseMs }: FailoverConfig): LookoutTimes {
  return {
    silentMs: streamVetoMs * 0.75,
    overdueMs: heartbeatMs + Math.max(heartbeatMs, leaseMs - 3 * heartbeatMs) / 2,
    intervalMs: streamVetoMs / 16,
    limitMs: streamVetoMs / 6,
  };
}

/** When the next report of the primary is overdue (monotonic); never, for the primary itself and for one that was never heard. */
export function overdueAtMs({ state: { rule }, members, self, config }: View): number {
  const heard = rule === null || rule.primary === self ? undefined : members[rule.primary];
  return heard === undefined ? Number.POSITIVE_INFINITY : heard.heardAtMs + lookoutTimes(config).overdueMs;
}

/**
 * Whose servers this member is to try to reach now: everybody else's, while it is a replica and it or another one does not hear the primary whose
 * commits wait for them, or the store does not, or its report is overdue. `silentMs`: for how long no message of the primary has come here.
 */
export function lookoutFor(view: View, silentMs: number, nowMs: number): readonly MemberId[] {
  const { rule, members } = view.state;
  if (rule === null || rule.acks === 0 || rule.primary === view.self || reportOf(view, view.self)?.server.kind !== 'replica') return [];
  const least = lookoutTimes(view.config).silentMs;
  const isSilent = (id: MemberId): boolean => isLive(view, id, nowMs) && (reportOf(view, id)?.sight?.silentMs ?? 0) >= least;
  const others = Object.keys(members).filter(id => id !== view.self);
  if (silentMs >= least || absenceMs(view, rule.primary) >= least || others.some(isSilent)) return others;
  // Only for a lease: when it is the store that is away, the primary is not to be pestered all the while.
  const lateMs = nowMs - overdueAtMs(view);
  return lateMs >= 0 && lateMs < view.config.leaseMs ? others : [];
}
