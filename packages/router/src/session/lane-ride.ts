// The session's side of multiplexed reads. A quick autocommit read is sent on a lane, a connection shared with other clients, and its response arrives fully buffered. A session has at most one such read in flight.
//
// A read may be speculative. A `strong` read must see every commit acknowledged before it began, and finding that WAL position takes a probe of the primary. To avoid two round trips in sequence, the read goes to a replica while the probe is still in flight. The response is withheld until the probe shows that the replica was fresh enough. Otherwise it is discarded and the read is routed again.

import { performance } from 'node:perf_hooks';
import type { RoutableServer } from '@understudy/core/routing';
import type { ErrorFields } from '@understudy/wire';
import type { Foreseen } from '../freshness/freshness.ts';
import type { LaneRead, LaneRider, LeavingLane } from '../lanes/lane.ts';
import { learnRun, mayRide, type OpeningOutcome } from '../lanes/lanes.ts';
import type { ServerRole } from '../servers/open-pooled.ts';
import type { ServerConnection } from '../servers/server-connection.ts';
import { type ClientUnit, noteLoss } from '../units/client-unit.ts';
import { leavesPlans } from '../units/send-unit.ts';
import { answeredStatement } from './flight.ts';
import type { HeadWait } from './head-wait.ts';
import { noteRefusal } from './refused.ts';
import type { SessionLoop, SessionParts } from './session-parts.ts';
import { asksForSettings, hasNamesLeft } from './setting-names.ts';

/** A client counts as pipelining for this many requests after the last one that it sent without waiting for a response. */
const PIPELINED_UNITS = 64;
/** Size recorded for a response that was too large for a lane. The real size is unknown. */
const TOO_LARGE_BYTES = 1024 * 1024;

/** Sends a session's quick reads on lanes, one at a time. */
export class LaneRide implements LaneRider {
  readonly #parts: SessionParts;
  readonly #wait: HeadWait;
  readonly #loop: SessionLoop;
  #read: LaneRead | null = null;
  #foreseen: Foreseen | null = null;
  /** Above zero while the client pipelines. A dedicated connection serves a pipeline better than a lane. */
  #pipelined = 0;

  constructor(parts: SessionParts, wait: HeadWait, loop: SessionLoop) {
    this.#parts = parts;
    this.#wait = wait;
    this.#loop = loop;
  }

  /** True while a lane is running a read for this client. */
  get isUnderWay(): boolean {
    return this.#read !== null;
  }

  /** Records a new request. `isPipelined` means that it arrived before the previous one completed. */
  noteArrival(isAhead: boolean): void {
    if (isAhead) this.#pipelined = PIPELINED_UNITS;
    else if (this.#pipelined > 0) this.#pipelined -= 1;
  }

  /** Returns true if the request may use a lane. A read in a transaction may not, even if the transaction has not started on a backend yet. */
  mayCarry(unit: ClientUnit): boolean {
    const { state, evidence } = this.#parts;
    const { status, settings } = state;
    if (status !== 'I' || this.#pipelined !== 0 || !mayRide(unit, settings.current)) return false;
    const { keepsPast = false, namesRows = false } = evidence.facts.evidence ?? {};
    if (keepsPast || namesRows || leavesPlans(unit, evidence.facts)) return false;
    // A lane's connection defines only the custom setting names that are currently set.
    return !hasNamesLeft(state) || !asksForSettings(unit, false, evidence.facts.evidence?.asksForSettings ?? false);
  }

  /** Sends the read on a lane. Returns a promise if a lane is being opened; the request must be dispatched again when it resolves. With `speculation`, the response is withheld until it is known to be fresh enough. */
  carry(
    unit: ClientUnit,
    server: RoutableServer,
    role: ServerRole,
    because: string,
    foreseen: Foreseen | null = null,
  ): 'rides' | 'no-room' | Promise<void> {
    const { context, state, servers, sending, noteRoute } = this.#parts;
    const { term } = context.watch.topology;
    const settings = state.settings.current;
    const ride = context.lanes.send({ unit, rider: this, server, role, term, user: servers.user, settings, sending });
    if (ride === null) return 'no-room';
    if (ride instanceof Promise) return this.#awaitLane(unit, server, ride);
    this.#read = ride;
    this.#foreseen = foreseen;
    if (foreseen !== null) context.freshness.confirm(foreseen);
    context.freshness.started(server.id);
    unit.attempts += 1;
    noteRoute(unit, { member: server.id, because });
    return 'rides';
  }

  /** Waits for a lane that is being opened. If it does not open, the read uses a dedicated connection. */
  async #awaitLane(unit: ClientUnit, server: RoutableServer, opening: Promise<OpeningOutcome>): Promise<void> {
    let withdraw = (): void => undefined;
    const withdrawn = new Promise<OpeningOutcome>(resolve => {
      withdraw = () => resolve('withdrawn');
    });
    const outcome = await this.#wait.cancellable(unit, Promise.race([opening, withdrawn]), withdraw);
    if (outcome === 'open') return;
    unit.alone = true;
    if (outcome !== 'failed') return;
    this.#parts.context.freshness.failed(server.id, 'not-started');
    unit.openingsFailed += 1;
  }

  /** Detaches from the read in flight, so that its response is discarded. Returns its request, or null if there is none. */
  leave(): ClientUnit | null {
    const read = this.#read;
    if (read === null) return null;
    this.#read = null;
    read.rider = null;
    this.#parts.context.freshness.abandoned(this.#parts.state.last?.member ?? '');
    return read.unit;
  }

  onLaneAnswer(read: LaneRead, from: ServerConnection, serviceMs: number): void {
    const foreseen = this.#foreseen;
    const { freshness } = this.#parts.context;
    const verdict = foreseen === null ? 'right' : freshness.judge(foreseen);
    if (verdict === 'right') return this.#answer(read, from, serviceMs);
    if (verdict === 'wrong' || foreseen === null) return this.#runAgain(read, from);
    void freshness.untilTold(foreseen.need).then(() => {
      // The client may have cancelled or disconnected meanwhile.
      if (this.#read !== read) return;
      if (freshness.judge(foreseen) === 'right') this.#answer(read, from, serviceMs);
      else this.#runAgain(read, from);
    });
  }

  /** The response was not fresh enough. Requeues the read, whose floor is known by now. */
  #runAgain(read: LaneRead, from: ServerConnection): void {
    this.#parts.context.freshness.abandoned(from.member);
    read.unit.attempts -= 1;
    this.#putBack(read);
  }

  #answer(read: LaneRead, from: ServerConnection, serviceMs: number): void {
    const { context, client, state } = this.#parts;
    const { stats, statements, freshness } = context;
    this.#read = null;
    const now = performance.now();
    if (statements.active) {
      const { unit, sentAtMs } = read;
      statements.note(answeredStatement({ unit, from, before: 'I', because: state.last?.because ?? '', sentAtMs }, now));
    }
    stats.countRead(from.member);
    stats.laneReads += 1;
    const tookMs = now - read.sentAtMs;
    freshness.finished(from.member, tookMs);
    stats.answered(from.member, tookMs);
    if (from.role === 'replica') freshness.noteReplicaRead(from.member, state.causality);
    else freshness.notePrimaryRead(state.causality);
    const [text] = read.unit.texts;
    if (text !== undefined) learnRun(text, serviceMs, read.bytes);
    for (const part of read.parts) client.add(part);
    this.#loop.pump();
    this.#loop.flushClient();
  }

  onLaneRefusal(read: LaneRead, from: ServerConnection, cause: ErrorFields): void {
    this.#parts.context.freshness.abandoned(from.member);
    noteRefusal(this.#parts, read.unit, from, cause);
    this.#runAlone(read);
  }

  onLaneLeft(read: LaneRead, from: ServerConnection, why: LeavingLane): void {
    const { stats, freshness } = this.#parts.context;
    stats.countRetry(`lane-${why}`);
    if (why === 'lost') {
      freshness.failed(from.member, 'started');
      noteLoss(read.unit, from.member, performance.now());
    } else {
      freshness.abandoned(from.member);
      read.unit.attempts -= 1;
    }
    const [text] = read.unit.texts;
    if (why === 'too-large' && text !== undefined) learnRun(text, 0, TOO_LARGE_BYTES);
    this.#runAlone(read);
  }

  #runAlone(read: LaneRead): void {
    read.unit.alone = true;
    this.#putBack(read);
  }

  #putBack(read: LaneRead): void {
    this.#read = null;
    this.#parts.queue.putBack([read.unit]);
    this.#loop.pump();
    this.#loop.flushClient();
  }
}
