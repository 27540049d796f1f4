// Handles the outcome of a session's in-flight requests. When a request completes, it updates the session state, the floors of later reads and the statistics, and audits the backend after a transaction that may have changed session state.
//
// When a connection is lost, it chooses one of three paths. If nothing can have committed and the transaction is replayable, the requests are requeued. If each in-doubt commit can be resolved, they are requeued with a marker for `SessionRecovery`. Otherwise `classifyLostRequests` decides which requests are retried and which fail.

import { performance } from 'node:perf_hooks';
import type { Leftover, Statement, TransactionControl } from '@understudy/core/sql';
import type { ErrorFields, TransactionStatus } from '@understudy/wire';
import { noServer } from '../errors.ts';
import { aloneMs, learnRun } from '../lanes/lanes.ts';
import { SessionEnded, StatementRefused } from '../servers/refusals.ts';
import type { ServerConnection } from '../servers/server-connection.ts';
import { SettingsSet } from '../servers/settings-set.ts';
import {
  type ClientUnit,
  commits,
  isAboutSettings,
  isRepeatable,
  leftovers,
  looksLikeRead,
  mayCommit,
  mayCommitMidway,
  mayReachBeyond,
  mayWrite,
  noteLoss,
  runsCode,
  unknownNames,
} from '../units/client-unit.ts';
import type { LostCommit } from '../units/pending-commit.ts';
import { committedAtOnce, reachedBy } from './done.ts';
import { answeredStatement, type Flight } from './flight.ts';
import { type FlightObserver, MAX_ATTEMPTS } from './flights.ts';
import type { HeadWait } from './head-wait.ts';
import { haveLeftSomething } from './hindsight.ts';
import { judgeLoss, onlyBegin } from './loss.ts';
import { noteRefusal } from './refused.ts';
import { lapsedBy, lastingResets, type Resets, resetsOf } from './resets.ts';
import type { SessionLoop, SessionParts } from './session-parts.ts';
import { namedBy } from './setting-names.ts';
import { auditSession, auditSettings, learnSettings } from './session-servers.ts';

/** Maximum number of requests kept for reclassification after a loss. */
const MAX_SUSPECTS = 100;

/** Applies the results of in-flight requests to the session, the read floors and the state that all sessions share. */
export class Outcomes implements FlightObserver {
  readonly #parts: SessionParts;
  readonly #wait: HeadWait;
  readonly #loop: SessionLoop;
  /** True while the primary is being queried for the session state that a finished transaction left. */
  isAskingPrimary = false;
  /** Code that ran on a replica may have changed session settings there. */
  #replicaInDoubt = false;
  /** Requests that may have changed session state since the last audit. */
  #suspects: ClientUnit[] = [];
  /** Number of leading entries in `#unauditedRequests` that belong to finished transactions whose connection has not been audited yet. */
  #endedSuspects = 0;
  /** A finished transaction may have changed settings, and its backend has been too busy since to be queried. */
  #isUnlearned = false;
  /** The requests being retried need a connection that no client has used. */
  #mustRenew = false;
  /** Number of connections lost so far. The session loop compares it to detect a loss during a dispatch. */
  losses = 0;
  /** The open transaction has run DDL. Other sessions see the change when it commits. */
  #hasRedefined = false;

  constructor(parts: SessionParts, wait: HeadWait, loop: SessionLoop) {
    this.#parts = parts;
    this.#wait = wait;
    this.#loop = loop;
  }

  onCommitSeen(): void {
    this.#parts.context.freshness.noteCommit(this.#parts.state.causality);
  }

  onNotified(): 'notify' | 'notifyLater' {
    const { context, state } = this.#parts;
    context.freshness.notePrimaryRead(state.causality);
    return state.status === 'I' ? 'notify' : 'notifyLater';
  }

  onFinished(flight: Flight, status: TransactionStatus): void {
    const { context, state } = this.#parts;
    const { stats, statements, freshness } = context;
    const { unit, from } = flight;
    const now = performance.now();
    if (statements.active) statements.note(answeredStatement(flight, now));
    if (unit.demand === 'replica' && (flight.before === 'I' || from.role === 'replica')) stats.countRead(from.member);
    const tookMs = now - flight.sentAtMs;
    freshness.finished(from.member, tookMs);
    stats.answered(from.member, tookMs);
    for (const name of namedBy(reachedBy(flight))) {
      from.settingNames.add(name);
      state.settingNames.add(name);
    }
    const leaves = leftovers(unit);
    from.tainted ||= leaves !== 'nothing';
    if (leaves !== 'nothing' || unit.effects.length > 0)
      state.settings.mayHaveLapsed(lapsedBy(flight, this.#parts.evidence.facts.evidence?.resets, state.settings.base));
    if (from.role === 'replica') this.#finishedOnReplica(flight, status, tookMs, leaves);
    else this.#finishedOnPrimary(flight, status, tookMs, leaves);
  }

  #finishedOnReplica(flight: Flight, status: TransactionStatus, tookMs: number, leaves: Leftover): void {
    const { context, state } = this.#parts;
    const { unit, from } = flight;
    learn(flight, tookMs);
    context.freshness.noteReplicaRead(from.member, state.causality);
    const inTransaction = flight.before !== 'I' || status !== 'I' || (unit.effects.length > 0 && isAboutSettings(unit));
    if (inTransaction && state.finishedOnReplica(flight, status) === 'spoiled') from.tainted = true;
    this.#replicaInDoubt ||= leaves !== 'nothing';
    if (leaves !== 'nothing') this.#suspect(unit);
  }

  #finishedOnPrimary(flight: Flight, status: TransactionStatus, tookMs: number, leaves: Leftover): void {
    const { context, database, state, sending } = this.#parts;
    const { stats, freshness, databases, peers } = context;
    const { unit } = flight;
    if (mayWrite(unit)) stats.writes += 1;
    else learn(flight, tookMs);
    const redefines = unit.statements.some(changesDefinitions);
    this.#hasRedefined ||= redefines;
    for (const statement of unit.statements) if (statement.kind === 'transaction') this.#followPhases(statement.control, flight);
    if (leaves !== 'nothing') this.#suspect(unit);
    if (leaves !== 'nothing' || unit.statements.some(runsCode)) {
      state.mayHaveRedefined(performance.now());
      sending.texts.definitionChanged();
    }
    if (this.#hasRedefined && (status === 'I' || unit.statements.some(commits))) {
      // Statements after the COMMIT may have run DDL in the next transaction.
      this.#hasRedefined = status !== 'I' && redefines;
      databases.definitionChanged(database);
      peers.tell({ kind: 'definition-changed', database });
    }
    if (state.finishedOnPrimary(flight, status, leaves)) freshness.noteCommit(state.causality);
    else if (status === 'I' && !isAboutSettings(unit)) freshness.notePrimaryRead(state.causality);
  }

  /** COMMIT PREPARED counts as a catalog change only if the prepared transaction ran DDL. Counting every one would invalidate the cache too often. */
  #followPhases(control: TransactionControl, { failed }: Flight): void {
    const { databases, peers } = this.#parts.context;
    if (control.kind === 'commit-prepared') this.#hasRedefined ||= databases.hasPreparedDefinitions(control.name);
    // Names can be reused. If PREPARE TRANSACTION failed, the name still belongs to the earlier transaction.
    if (control.kind !== 'prepare-transaction' || (failed && !this.#hasRedefined)) return;
    if (databases.notePrepared(control.name, this.#hasRedefined))
      peers.tell({ kind: 'prepared', name: control.name, hasRedefined: this.#hasRedefined });
  }

  #suspect(unit: ClientUnit): void {
    if (this.#suspects.length < MAX_SUSPECTS) this.#suspects.push(unit);
  }

  onSettled({ from, unit }: Flight, status: TransactionStatus): void {
    const { flights, state } = this.#parts;
    if (status === 'I' && flights.size === 0) this.#settle(from);
    else if (status === 'I' || unit.statements.some(commits)) {
      this.#isUnlearned ||= state.settings.hasTouched || this.#suspects.some(isKnownToLeave);
      this.#endedSuspects = this.#suspects.length;
    }
    this.#loop.pump();
  }

  #settle(on: ServerConnection): void {
    this.#isUnlearned = false;
    if (on.role === 'primary') this.#settlePrimary(on);
    else this.#settleReplica(on);
    this.#suspects.length = 0;
    this.#endedSuspects = 0;
  }

  /** After a transaction, blocks the queue until its effect on the session state is known. */
  #settlePrimary(primary: ServerConnection): void {
    const { state } = this.#parts;
    primary.prepared.transactionIsOver();
    if (state.pins.inDoubt || state.settings.hasTouched) this.#wait.during(this.#askPrimary(primary));
  }

  async #askPrimary(primary: ServerConnection): Promise<void> {
    const { state, servers, evidence } = this.#parts;
    this.isAskingPrimary = true;
    try {
      await this.#learn(() =>
        state.pins.inDoubt ? auditSession(primary, state, servers.user, evidence.settings) : learnSettings(primary, state),
      );
    } finally {
      this.isAskingPrimary = false;
    }
  }

  /** Runs a query for the session state that a transaction left. If the connection is lost meanwhile, the settings count as lost, unless the transaction certainly changed nothing. */
  async #learn(ask: () => Promise<unknown>): Promise<void> {
    const { state } = this.#parts;
    const suspects = this.#suspects;
    this.#suspects = [];
    this.#endedSuspects = 0;
    this.#isUnlearned = false;
    const hasSet = state.settings.hasTouched || suspects.length === MAX_SUSPECTS;
    try {
      await ask();
    } catch (error) {
      if (error instanceof StatementRefused) state.pins.add('settings that cannot be known');
      else if (hasSet || (await haveLeftSomething(suspects, this.#parts))) state.settingsLost();
    }
  }

  /** Rolls back the transaction on a connection that the session's transaction has left. */
  rollBack(connection: ServerConnection): void {
    connection.prepared.transactionIsOver();
    const work = connection.ask('ROLLBACK').then(() => (connection.role === 'primary' ? this.#askPrimary(connection) : undefined));
    this.#wait.during(work.catch((error: unknown) => connection.destroy(error as Error)));
  }

  /** After a read-only transaction on a replica, queries that replica for any session settings that it changed. */
  #settleReplica(replica: ServerConnection): void {
    const { state, servers, evidence } = this.#parts;
    const { settings } = state;
    replica.prepared.transactionIsOver();
    const part = (): void => {
      if (replica.tainted) replica.destroy(new Error('a read-only transaction left state on its connection'));
    };
    const isInDoubt = this.#replicaInDoubt;
    this.#replicaInDoubt = false;
    if (!isInDoubt && !settings.hasTouched) return part();
    const answer = this.#learn(() =>
      isInDoubt ? auditSettings(replica, state, servers.user, evidence.settings) : learnSettings(replica, state),
    );
    this.#wait.during(answer.then(part));
  }

  onRefused({ unit, from }: Flight, cause: ErrorFields): void {
    noteRefusal(this.#parts, unit, from, cause);
  }

  /** Another client loaded a library on the connection. From now on this session keeps a connection of its own, which accepts its settings. */
  onLeftover(): void {
    this.#parts.state.pins.add('loaded libraries');
    this.#mustRenew = true;
  }

  onAgain(units: readonly ClientUnit[], from: ServerConnection): void {
    const { context, state, queue, servers } = this.#parts;
    for (let i = 0; i < units.length; i++) context.freshness.abandoned(from.member);
    if (state.transaction?.on === from) state.transaction.on = null;
    // Only the first request failed. The others get their attempt back, and are reclassified with what that failure revealed.
    for (const follower of units.slice(1)) {
      follower.attempts -= 1;
      follower.generation = -1;
    }
    queue.putBack(units);
    if (this.#mustRenew) servers.renew(from);
    else if (this.#isUnlearned && from.status === 'I') this.#settle(from);
    this.#mustRenew = false;
    this.#loop.pump();
  }

  onConnectionLost(from: ServerConnection, lost: readonly Flight[], again: readonly ClientUnit[], why: Error): void {
    const { context, state, servers } = this.#parts;
    servers.forget(from);
    this.losses += 1;
    if (this.#loop.ended) return;
    // The client is waiting for the rest of a row, and would read any further message as part of it.
    if (from.isMidRow && lost[0]?.answered) {
      for (const flight of lost) context.freshness.abandoned(flight.from.member);
      return this.#loop.end();
    }
    const [only] = lost;
    if (from.ending.isSilent && only !== undefined)
      only.unit.suspectedSince = { server: from.address, atMs: performance.now(), ledTerm: from.role === 'primary' ? from.term : null };
    const isUndone = only !== undefined && hasNotCommitted(only);
    const wasBusy = only !== undefined || state.transaction?.on === from;
    const hadSettings = this.#isUnlearned && wasBusy;
    if (wasBusy && !hadSettings) state.unaudited.push(...this.#suspects.splice(0, this.#endedSuspects));
    if (wasBusy) this.#endedSuspects = 0;
    if (hadSettings) {
      this.#isUnlearned = false;
      state.settingsLost();
    }
    const obstacle = this.#obstacle(from, lost, isUndone) ?? (hadSettings ? 'settings of the session were lost with the server' : null);
    const isPlain = obstacle === null || from.role === 'replica' || lost.every(flight => wasGivenUp(flight, why));
    const sought = isPlain ? null : whatToSeek(lost);
    if (sought === null && state.transaction?.on === from) {
      if (!isUndone && lost.some(({ unit }) => unit.statements.some(commits))) state.pins.transactionEnded('unknown');
      state.pins.keepChannels();
    }
    if (obstacle === null) this.#takeBack(lost, again);
    else if (sought !== null) this.#seek(from, sought, again);
    else {
      if (state.transaction?.on === from) context.stats.countRetry('given-up');
      state.connectionLost(from, lost.length > 0, obstacle);
      if (lost.length > 0) this.#judge(lost, [...again], why, obstacle);
    }
    this.#loop.pump();
    this.#loop.flushClient();
  }

  /** Returns a human-readable reason why the open transaction and the lost requests cannot be replayed elsewhere, or null if they can. `isRolledBack` means that their commit certainly did not happen. */
  #obstacle(from: ServerConnection, lost: readonly Flight[], isUndone: boolean): string | null {
    const { transaction, pins, wishes, wrote } = this.#parts.state;
    const commit = lost.find(({ unit, before }) => from.role === 'primary' && mayCommit(unit, before, wrote || before !== 'I'));
    if (commit !== undefined && !isUndone) return whyUnknown(commit, lost.length);
    if (transaction === null ? !onlyBegin(lost) : transaction.on !== from) return whyNotAlone(lost, wishes.continuity);
    if (transaction !== null && transaction.unrepeatable !== null) return transaction.unrepeatable;
    if (lost.some(({ unit, answered, split }) => !unit.complete || answered || split)) return 'a part of an answer had been sent';
    if (lost.some(({ unit }) => unit.attempts >= MAX_ATTEMPTS)) return 'its statement was lost with several servers';
    if (from.role === 'replica') return null;
    // Requests sent after the end of the transaction are retried without the checks of a replay.
    const end = lost.findIndex(({ after }) => after === 'I');
    if (!isUndone && end >= 0 && lost.slice(end + 1).some(({ unit }) => mayReachBeyond(unit)))
      return 'what was sent behind it may have done what reaches beyond the database';
    if (wishes.continuity !== 'on') return `understudy.continuity is ${wishes.continuity}`;
    return pins.holdsState ? `the session held ${pins.list} there` : null;
  }

  /** Requeues the requests, so that their commits are resolved in order as soon as there is a primary. Any other session state is lost, which is reported to the client afterwards. */
  #seek(from: ServerConnection, sought: readonly Sought[], again: readonly ClientUnit[]): void {
    const { context, state, queue } = this.#parts;
    state.connectionLost(from, true);
    if (state.transaction !== null) state.transaction.suspects = [...this.#suspects];
    if (state.transaction !== null) state.transaction.on = null;
    for (const { unit, lostCommit } of sought) {
      context.freshness.failed(from.member, 'started');
      noteLoss(unit, from.member, performance.now());
      unit.lostCommit = lostCommit;
      unit.mayHaveOnlyRead = lostCommit === null && mayCommitAlone(unit);
    }
    queue.putBack([...again, ...sought.map(({ unit }) => unit)]);
  }

  #takeBack(lost: readonly Flight[], again: readonly ClientUnit[]): void {
    const { context, state, queue } = this.#parts;
    if (state.transaction !== null) state.transaction.on = null;
    else if (lost[0]?.from.role === 'primary') lost[0].unit.isLostBegin = true;
    for (const { unit, from } of lost) {
      context.freshness.failed(from.member, 'started');
      noteLoss(unit, from.member, performance.now());
    }
    context.stats.countRetry('lost');
    queue.putBack([...again, ...lost.map(({ unit }) => unit)]);
  }

  #judge(lost: readonly Flight[], again: ClientUnit[], why: Error, obstacle: string): void {
    const { context, state, queue, own } = this.#parts;
    const verdicts = judgeLoss(lost, lost[0]?.before ?? 'I', state.wrote, lost[0]?.from.role ?? 'primary', obstacle);
    lost.forEach((flight, i) => {
      const { unit, from } = flight;
      const verdict = verdicts[i];
      if (verdict === undefined) return;
      context.freshness.failed(from.member, 'started');
      noteLoss(unit, from.member, performance.now());
      // Keep responses in order: a retried request responds later than an error that is sent now.
      const isGivenUp = lost.slice(i).every(each => wasGivenUp(each, why));
      if (!flight.again && !isGivenUp && verdict.kind === 'failed') own.tell(unit, flight.replaced ?? verdict.failure, verdict.status);
      else if (unit.attempts >= MAX_ATTEMPTS) own.tell(unit, noServer(why.message), 'I');
      else again.push(unit);
    });
    state.lossTold(state.status);
    if (again.length === 0) return;
    context.stats.countRetry('lost');
    queue.putBack(again);
  }

  onSessionEnded(): void {
    this.#loop.end();
  }

  onServerDrained(): void {
    this.#loop.pump();
  }

  holdsAnythingOn(connection: ServerConnection): boolean {
    const { state, servers } = this.#parts;
    return state.status !== 'I' || state.transaction?.on === connection || state.pins.holds || servers.user.logins === 'own';
  }

  hasCustomSetting(name: string): boolean {
    return this.#parts.state.settings.customNames.includes(name);
  }

  resetBy(flight: Flight): Resets {
    const { servers, state } = this.#parts;
    const base = servers.areLoggedInWith(state.settings.base) ? SettingsSet.EMPTY : state.settings.base;
    if (flight.failed) return resetsOf(committedAtOnce(flight), base);
    // The settings were restored right after the RESET, and code may have changed them since, so the backend's report is correct.
    const isServerRight = flight.unit.inserts !== null && flight.unit.runs.some(text => text.unit.leaves !== 'nothing');
    return lastingResets(flight.unit, isServerRight ? SettingsSet.EMPTY : base);
  }

  flushClient(): void {
    this.#loop.flushClient();
  }
}

/** Explains why a request that was a whole transaction is not retried. Meaningful only if it is not. */
function whyNotAlone(lost: readonly Flight[], continuity: string): string {
  if (continuity !== 'on') return `understudy.continuity is ${continuity}`;
  if (lost.length > 1) return 'several statements had been sent at once';
  if (lost[0]?.unit.complete === false) return 'its statement had been sent in pieces';
  return 'it may have done what reaches beyond the database';
}

/** Explains why the status of an in-flight commit cannot be resolved. Meaningful only if it cannot. */
function whyUnknown({ commit, answered }: Flight, count: number): string {
  if (count > 1) return 'several statements had been sent at once';
  if (commit === null) return 'it was not known in time which transaction it was';
  return answered ? 'a part of its answer had been sent' : 'the server had not told yet which transaction it was';
}

/** A lost request, with the commit to resolve before it is completed or retried. `lostCommit` is null if there is none. */
interface Sought {
  readonly unit: ClientUnit;
  readonly lostCommit: LostCommit | null;
}

/** Plans how to resolve requests that were lost together. They can be resolved one by one if each was a transaction of its own; the first may also be the end of a longer one. Returns null if any of them cannot be resolved, or if none needs it. */
function whatToSeek(lost: readonly Flight[]): readonly Sought[] | null {
  const sought: Sought[] = [];
  // Once a request is known not to have committed, the backend has not reached the later ones either.
  let isUndone = false;
  for (const flight of lost) {
    const { unit, before, after, answered, commit, split } = flight;
    isUndone ||= hasNotCommitted(flight);
    const isAlone = before === 'I' && after === 'I';
    if (answered || split || !unit.complete || (!isAlone && (sought.length > 0 || commit === null))) return null;
    if (isAlone && !mayCommit(unit, 'I', false) && !mayReachBeyond(unit) && unit.attempts < MAX_ATTEMPTS)
      sought.push({ unit, lostCommit: null });
    else if (isUndone || (commit?.id !== undefined && !flight.failed)) sought.push({ unit, lostCommit: lostCommitOf(flight, isUndone) });
    else if (isAlone && isUnknownRead(unit)) sought.push({ unit, lostCommit: null });
    else return null;
  }
  return sought.some(({ unit, lostCommit }) => lostCommit !== null || mayCommitAlone(unit)) ? sought : null;
}

/** Also true for a read that ran with a stale catalog, because recent DDL may have turned it into a write. */
const mayCommitAlone = (unit: ClientUnit): boolean => mayCommit(unit, 'I', false) || (unit.isUnproven && looksLikeRead(unit));

/** Returns true for a request that counts as a write only because its names are not in the catalog cache yet. */
const isUnknownRead = (unit: ClientUnit): boolean => looksLikeRead(unit) && unknownNames(unit).length > 0 && unit.attempts < MAX_ATTEMPTS;

function lostCommitOf({ from, commit, held, tag }: Flight, isUndone: boolean): LostCommit {
  const { id = null, ...pending } = commit ?? { asked: 'before-commit', term: from.term, timeline: 0 };
  const answer = pending.asked === 'after-statement' ? [...(held ?? []), ...(tag === null ? [] : [tag])] : null;
  return { ...pending, id, answer, life: from.life, isUndone };
}

/** Returns true if the backend committed nothing of the request and did not start any later one. Either it reported that it aborted the statement, or it exited without sending the transaction ID, which it sends before it commits. */
function hasNotCommitted({ fatal, answered, commit, from }: Flight): boolean {
  return !answered && (fatal || (commit !== null && commit.id === undefined && from.ending.hasSaidAll));
}

/** Returns true if the server ended the session before it completed the first statement of a transaction. This happens at shutdown, or when an operator terminates a connection that this client has only just received. A backend that has committed reports that first, or sends nothing (ProcessInterrupts in postgres.c, SyncRepWaitForLSN in syncrep.c). */
function wasGivenUp(flight: Flight, why: Error): boolean {
  const { unit, fatal, answered, before, completed } = flight;
  if (completed || mayCommitMidway(unit)) return false;
  return (
    (fatal || why instanceof SessionEnded) &&
    !answered &&
    before === 'I' &&
    unit.complete &&
    unit.statements.every(({ kind }) => kind === 'read' || kind === 'write' || kind === 'transaction') &&
    isRepeatable(unit)
  );
}

const isKnownToLeave = (unit: ClientUnit): boolean => !unit.isUnproven && unknownNames(unit).length === 0;

/** DO blocks count too, because they are often migrations. */
function changesDefinitions({ reason }: Statement): boolean {
  return reason.code === 'ddl' || reason.code === 'do-block';
}

/** Records the duration and response size of a single-statement request, which decide whether it may use a lane. */
function learn({ unit, from, bytes }: Flight, tookMs: number): void {
  const [text] = unit.texts;
  if (text !== undefined && unit.statements.length === 1) learnRun(text, aloneMs(tookMs, from.pool?.busyCount ?? 1), bytes);
}
