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

/** More than that are not judged anew. */
const MAX_SUSPECTS = 100;

/** What became of units that a server had, and what that means for the session, the floors and all who share the cluster. */
export class Outcomes implements FlightObserver {
  readonly #parts: SessionParts;
  readonly #wait: HeadWait;
  readonly #loop: SessionLoop;
  /** The primary is asked what a transaction that is over has made of the session. */
  isAskingPrimary = false;
  /** Code that ran on a replica may have changed settings of the session there. */
  #replicaInDoubt = false;
  /** Of the transaction: those that may have left something in the session. */
  #suspects: ClientUnit[] = [];
  /** So many of them are of transactions that are over, which their server has not been asked about. */
  #endedSuspects = 0;
  /** A transaction that is over may have set something, and its server has been too busy since to be asked. */
  #isUnlearned = false;
  /** What is run again needs a connection that nobody has had. */
  #mustRenew = false;
  /** Connections lost so far: tells a loop that one was lost under its hands. */
  losses = 0;
  /** The open transaction has changed definitions. Others see that when it has committed. */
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
      // What stands behind the COMMIT may have changed some in the next transaction.
      this.#hasRedefined = status !== 'I' && redefines;
      databases.definitionChanged(database);
      peers.tell({ kind: 'definition-changed', database });
    }
    if (state.finishedOnPrimary(flight, status, leaves)) freshness.noteCommit(state.causality);
    else if (status === 'I' && !isAboutSettings(unit)) freshness.notePrimaryRead(state.causality);
  }

  /** A COMMIT PREPARED counts as a change only where its transaction has made one: others are too frequent. */
  #followPhases(control: TransactionControl, { failed }: Flight): void {
    const { databases, peers } = this.#parts.context;
    if (control.kind === 'commit-prepared') this.#hasRedefined ||= databases.hasPreparedDefinitions(control.name);
    // A name may be used again; one that is refused is still the earlier transaction's.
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

  /** A transaction is over: nothing is sent anywhere before it is known what it has made of the session. */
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

  /** Has a server asked what a transaction has set. If it is lost meanwhile, nobody knows; unless there surely was nothing. */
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

  /** Ends what is open on a connection that the session's transaction has left. */
  rollBack(connection: ServerConnection): void {
    connection.prepared.transactionIsOver();
    const work = connection.ask('ROLLBACK').then(() => (connection.role === 'primary' ? this.#askPrimary(connection) : undefined));
    this.#wait.during(work.catch((error: unknown) => connection.destroy(error as Error)));
  }

  /** A read-only transaction on a replica is over: what it has set for the session is asked for there. */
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

  /** A library that another client's statement has loaded: this session has its own connection from here on, to which its settings fit. */
  onLeftover(): void {
    this.#parts.state.pins.add('loaded libraries');
    this.#mustRenew = true;
  }

  onAgain(units: readonly ClientUnit[], from: ServerConnection): void {
    const { context, state, queue, servers } = this.#parts;
    for (let i = 0; i < units.length; i++) context.freshness.abandoned(from.member);
    if (state.transaction?.on === from) state.transaction.on = null;
    // Only the first has failed; what was learned from that holds for the others, too.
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
    // The client waits for the rest of a row: whatever it is told would be taken for that.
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

  /**
   * Why the transaction that was open there cannot be done again elsewhere, together with the units that were lost with the server; null: it can. For people.
   * `isUndone`: what they would have committed surely is not.
   */
  #obstacle(from: ServerConnection, lost: readonly Flight[], isUndone: boolean): string | null {
    const { transaction, pins, wishes, wrote } = this.#parts.state;
    const commit = lost.find(({ unit, before }) => from.role === 'primary' && mayCommit(unit, before, wrote || before !== 'I'));
    if (commit !== undefined && !isUndone) return whyUnknown(commit, lost.length);
    if (transaction === null ? !onlyBegin(lost) : transaction.on !== from) return whyNotAlone(lost, wishes.continuity);
    if (transaction !== null && transaction.unrepeatable !== null) return transaction.unrepeatable;
    if (lost.some(({ unit, answered, split }) => !unit.complete || answered || split)) return 'a part of an answer had been sent';
    if (lost.some(({ unit }) => unit.attempts >= MAX_ATTEMPTS)) return 'its statement was lost with several servers';
    if (from.role === 'replica') return null;
    // What was sent behind its end is run again without a replay, which would look at it.
    const end = lost.findIndex(({ after }) => after === 'I');
    if (!isUndone && end >= 0 && lost.slice(end + 1).some(({ unit }) => mayReachBeyond(unit)))
      return 'what was sent behind it may have done what reaches beyond the database';
    if (wishes.continuity !== 'on') return `understudy.continuity is ${wishes.continuity}`;
    return pins.holdsState ? `the session held ${pins.list} there` : null;
  }

  /** The outcomes of commits are asked for, one after the other, as soon as there is another primary. What else the session held is lost, and told after that. */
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
      // What is run again is answered later than what is told now.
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
    // They were set again right behind the RESET, and code may have changed them since: what the server reports is right.
    const isServerRight = flight.unit.inserts !== null && flight.unit.runs.some(text => text.unit.leaves !== 'nothing');
    return lastingResets(flight.unit, isServerRight ? SettingsSet.EMPTY : base);
  }

  flushClient(): void {
    this.#loop.flushClient();
  }
}

/** Why what was all of its transaction is not run again by itself; of interest only where that is so. For people. */
function whyNotAlone(lost: readonly Flight[], continuity: string): string {
  if (continuity !== 'on') return `understudy.continuity is ${continuity}`;
  if (lost.length > 1) return 'several statements had been sent at once';
  if (lost[0]?.unit.complete === false) return 'its statement had been sent in pieces';
  return 'it may have done what reaches beyond the database';
}

/** Why it cannot be found out what has become of a commit that was under way; of interest only where that is so. For people. */
function whyUnknown({ commit, answered }: Flight, count: number): string {
  if (count > 1) return 'several statements had been sent at once';
  if (commit === null) return 'it was not known in time which transaction it was';
  return answered ? 'a part of its answer had been sent' : 'the server had not told yet which transaction it was';
}

/** A lost unit, with what is to be found out before it is answered or done again; null: nothing is. */
interface Sought {
  readonly unit: ClientUnit;
  readonly lostCommit: LostCommit | null;
}

/**
 * Of units that were lost together it can be found out one after the other what has become of them, if each was a transaction of its own; the first may be the end of one. Null: not
 * of all of them.
 */
function whatToSeek(lost: readonly Flight[]): readonly Sought[] | null {
  const sought: Sought[] = [];
  // What the server has not done it has not passed over either.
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

/** A read that ran while definitions were in doubt may have been made to write just before. */
const mayCommitAlone = (unit: ClientUnit): boolean => mayCommit(unit, 'I', false) || (unit.isUnproven && looksLikeRead(unit));

/** It counts as a write only because its names are new. */
const isUnknownRead = (unit: ClientUnit): boolean => looksLikeRead(unit) && unknownNames(unit).length > 0 && unit.attempts < MAX_ATTEMPTS;

function lostCommitOf({ from, commit, held, tag }: Flight, isUndone: boolean): LostCommit {
  const { id = null, ...pending } = commit ?? { asked: 'before-commit', term: from.term, timeline: 0 };
  const answer = pending.asked === 'after-statement' ? [...(held ?? []), ...(tag === null ? [] : [tag])] : null;
  return { ...pending, id, answer, life: from.life, isUndone };
}

/**
 * The server has committed nothing of the unit, nor taken up what was sent after it: it said that it gives the statement up, or it ended before it had told which
 * transaction it is, which it does before it commits.
 */
function hasNotCommitted({ fatal, answered, commit, from }: Flight): boolean {
  return !answered && (fatal || (commit !== null && commit.id === undefined && from.ending.hasSaidAll));
}

/**
 * The server has ended the session before it had done the statement, which is the first of its transaction: it goes down, or somebody has ended a connection that was given to
 * this client just now. A server that has committed says so first, or nothing (ProcessInterrupts and SyncRepWaitForLSN in postgres.c and syncrep.c).
 */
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

/** A block of code is often a migration. */
function changesDefinitions({ reason }: Statement): boolean {
  return reason.code === 'ddl' || reason.code === 'do-block';
}

/** Notes what the run of a single statement was like. */
function learn({ unit, from, bytes }: Flight, tookMs: number): void {
  const [text] = unit.texts;
  if (text !== undefined && unit.statements.length === 1) learnRun(text, aloneMs(tookMs, from.pool?.busyCount ?? 1), bytes);
}
