// Reconstructs each change of primary, with the duration of its phases, from the event log and the history of terms. As
// in Raft, a term is a numbered period with one primary, and each election starts a new term.

import type { ClusterEvent, EventKind, TermRecord } from '@understudy/core/cluster';

/**
 * The phases of a change of primary, in order:
 *
 * 1. `detect`: the failure is detected.
 * 2. `recruit`: the members promise to accept no more WAL from the old primary (`promised` events).
 * 3. `choose`: a new primary is chosen.
 * 4. `promote`: the chosen member is promoted.
 * 5. `establish`: enough standbys flush WAL up to the promotion point (the `primary-established` event).
 * 6. `switch`: the router switches to the new primary.
 */
const PHASES = ['detect', 'recruit', 'choose', 'promote', 'establish', 'switch'] as const;
export type ElectionPhaseName = (typeof PHASES)[number];

export interface ElectionPhase {
  readonly name: ElectionPhaseName;
  readonly ms: number;
}

/** The change of primary that began a term. */
export interface Election {
  readonly term: number;
  readonly cause: 'failover' | 'switchover' | 'first';
  readonly outcome: 'complete' | 'under-way' | 'superseded';
  readonly from: string | null;
  readonly to: string | null;
  /** The wall-clock time of the operator's request or of the first sign of a failure. */
  readonly startedAtMs: number;
  /** The wall-clock time at which the last completed phase ended. */
  readonly endedAtMs: number;
  readonly phases: readonly ElectionPhase[];
  /** Why the election started, as a message for display. */
  readonly reason: string;
  /** Why the new primary was chosen, as a message for display. Null if the event log does not record the choice. */
  readonly winnerReason: string | null;
  readonly lostBytes: number;
  /** The routers' messages about the client work that this change of primary interrupted. */
  readonly interruptedWork: readonly string[];
}

/** The end time of each completed phase. */
type PhaseEndTimes = Readonly<Partial<Record<ElectionPhaseName, number>>>;

/**
 * A failure or an operator's request counts as the cause of an election only if the election starts within this time.
 */
const MAX_DETECTION_MS = 120_000;
/** Maximum number of elections to show. */
const MAX_ELECTIONS = 50;

const FAILURE_EVENTS: ReadonlySet<EventKind> = new Set([
  'server-exited',
  'server-unresponsive',
  'server-failing',
  'agent-exited',
  'server-fenced',
]);
const REQUEST_EVENTS: ReadonlySet<EventKind> = new Set(['switchover-requested', 'failover-requested']);

/**
 * Returns the known changes of primary, newest first, up to `MAX_ELECTIONS`. The result combines `events`, which have
 * more detail, with `history`, which reaches further back.
 */
export function buildElections(
  events: readonly ClusterEvent[],
  history: readonly TermRecord[] = [],
): readonly Election[] {
  const fromEvents = reconstructElections(events, history);
  const fromHistory = new Map(
    history.map((record, i) => [record.term, electionFromHistoryRecord(record, history[i - 1]?.primary ?? null)]),
  );
  const terms = [...new Set([...fromEvents.keys(), ...fromHistory.keys()])]
    .sort((a, b) => b - a)
    .slice(0, MAX_ELECTIONS);
  return terms
    .map(term => pickMoreComplete(fromEvents.get(term), fromHistory.get(term)))
    .filter(election => election !== undefined);
}

/** Returns the time from `startedAtMs` to the end of the last completed phase. */
export function electionDurationMs(election: Election): number {
  return election.phases.reduce((sum, phase) => sum + phase.ms, 0);
}

function pickMoreComplete(fromEvents: Election | undefined, fromHistory: Election | undefined): Election | undefined {
  if (fromEvents?.outcome !== 'complete' && fromHistory?.outcome === 'complete') return fromHistory;
  return fromEvents ?? fromHistory;
}

function reconstructElections(
  events: readonly ClusterEvent[],
  history: readonly TermRecord[],
): ReadonlyMap<number, Election> {
  const elections = new Map<number, Election>();
  let primary: string | null = null;
  const termStartEvents = events.filter(event => event.kind === 'term-raised');
  const highestTerm = Math.max(0, ...termStartEvents.map(termStartEvent => termStartEvent.term ?? 0));
  for (const termStartEvent of termStartEvents) {
    if (termStartEvent.term === null || elections.has(termStartEvent.term)) continue;
    const previousPrimary = history.findLast(record => record.term < termStartEvent.term!)?.primary ?? null;
    const election = reconstructElection(
      events,
      termStartEvent,
      termStartEvent.term,
      primary ?? previousPrimary,
      termStartEvent.term < highestTerm,
    );
    elections.set(termStartEvent.term, election);
    if (election.to !== null) primary = election.to;
  }
  return elections;
}

function reconstructElection(
  events: readonly ClusterEvent[],
  termStartEvent: ClusterEvent,
  term: number,
  from: string | null,
  isSuperseded: boolean,
): Election {
  const firstEventOfKind = (kind: EventKind): ClusterEvent | undefined =>
    events.find(event => event.kind === kind && eventTerm(event) === term);
  const electedEvent = firstEventOfKind('primary-elected');
  const establishedEvent = firstEventOfKind('primary-established');
  const lastPromiseEvent = events.findLast(
    candidate =>
      candidate.kind === 'promised' &&
      eventTerm(candidate) === term &&
      electedEvent !== undefined &&
      candidate.id < electedEvent.id,
  );
  // A router that queued statements during the change logs `router-released` when it forwards those statements. A
  // router that queued none logs only `router-switched`.
  const routerSwitchEvent =
    firstEventOfKind('router-switched') ??
    events.find(
      candidate =>
        candidate.kind === 'router-released' && establishedEvent !== undefined && candidate.id > establishedEvent.id,
    );
  const origin = findCauseAndStartTime(events, termStartEvent, from);
  const phaseEndTimes = dropUndefined({
    detect: termStartEvent.atMs,
    recruit: lastPromiseEvent?.atMs,
    choose: electedEvent?.atMs,
    promote: firstEventOfKind('primary-promoted')?.atMs,
    establish: establishedEvent?.atMs,
    switch: routerSwitchEvent?.atMs,
  });
  const lostBytesInput = firstEventOfKind('data-lost')?.inputs['lostBytes'];
  return {
    term,
    cause: origin.cause,
    outcome: establishedEvent ? 'complete' : isSuperseded ? 'superseded' : 'under-way',
    from,
    to: electedEvent?.member ?? null,
    ...computePhases(origin.atMs, phaseEndTimes),
    reason: termStartEvent.message,
    winnerReason: electedEvent?.message ?? null,
    lostBytes: typeof lostBytesInput === 'number' ? lostBytesInput : 0,
    interruptedWork: events
      .filter(event => event.kind === 'work-interrupted' && event.term === term)
      .map(({ message }) => message),
  };
}

/**
 * Returns the term that an event belongs to. A member logs a `promised` event when it agrees to join a new term. That
 * event still carries the member's previous term, so the new term is taken from the event's `askedTerm` input.
 */
function eventTerm(event: ClusterEvent): number | null {
  const { askedTerm } = event.inputs;
  return event.kind === 'promised' && typeof askedTerm === 'number' ? askedTerm : event.term;
}

/**
 * Returns the election's cause and the time at which the change of primary began. That is the time of the operator's
 * request if there was one, and otherwise of the primary's first failure since the previous election. A cluster's first
 * election begins with its term.
 */
function findCauseAndStartTime(
  events: readonly ClusterEvent[],
  termStartEvent: ClusterEvent,
  primary: string | null,
): { cause: Election['cause']; atMs: number } {
  const lastEstablishedId =
    events.findLast(
      candidate =>
        candidate.id < termStartEvent.id &&
        (candidate.kind === 'primary-established' || candidate.kind === 'primary-confirmed'),
    )?.id ?? -1;
  const recent = events.filter(
    candidate =>
      candidate.id > lastEstablishedId &&
      candidate.id < termStartEvent.id &&
      termStartEvent.atMs - candidate.atMs <= MAX_DETECTION_MS,
  );
  const request = recent.find(event => REQUEST_EVENTS.has(event.kind));
  const failure = recent.find(
    event => FAILURE_EVENTS.has(event.kind) && (primary === null || event.member === primary),
  );
  const { trigger, noticedMs } = termStartEvent.inputs;
  if (trigger === 'bootstrap') return { cause: 'first', atMs: termStartEvent.atMs };
  const cause =
    trigger === 'switchover' || (trigger === undefined && request?.kind === 'switchover-requested')
      ? 'switchover'
      : 'failover';
  if (request) return { cause, atMs: request.atMs };
  const noticedAtMs = termStartEvent.atMs - (typeof noticedMs === 'number' ? noticedMs : 0);
  return { cause, atMs: Math.min(noticedAtMs, failure?.atMs ?? noticedAtMs) };
}

function electionFromHistoryRecord(record: TermRecord, from: string | null): Election {
  const phaseEndTimes = dropUndefined({
    detect: record.raisedAtMs,
    choose: record.electedAtMs,
    promote: record.promotedAtMs ?? undefined,
    establish: record.establishedAtMs ?? undefined,
  });
  return {
    term: record.term,
    cause: record.trigger === 'bootstrap' ? 'first' : record.trigger === 'switchover' ? 'switchover' : 'failover',
    outcome: record.establishedAtMs === null ? 'under-way' : 'complete',
    from,
    to: record.primary,
    ...computePhases(record.raisedAtMs - (record.detectMs ?? 0), phaseEndTimes),
    reason: record.reason,
    winnerReason: null,
    lostBytes: record.lostBytes,
    interruptedWork: [],
  };
}

/**
 * Converts the end times of the phases into durations. Members' clocks may differ slightly, so a negative duration is
 * replaced by zero.
 */
function computePhases(
  startedAtMs: number,
  phaseEndTimes: PhaseEndTimes,
): Pick<Election, 'startedAtMs' | 'endedAtMs' | 'phases'> {
  const phases: ElectionPhase[] = [];
  let reachedMs = startedAtMs;
  for (const name of PHASES) {
    const atMs = phaseEndTimes[name];
    if (atMs === undefined) continue;
    phases.push({ name, ms: Math.max(0, atMs - reachedMs) });
    reachedMs = Math.max(reachedMs, atMs);
  }
  return { startedAtMs, endedAtMs: reachedMs, phases };
}

function dropUndefined(phaseEndTimes: { readonly [name in ElectionPhaseName]?: number | undefined }): PhaseEndTimes {
  return Object.fromEntries(Object.entries(phaseEndTimes).filter(([, atMs]) => atMs !== undefined));
}
