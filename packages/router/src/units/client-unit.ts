import {
  type CachedStatement,
  type Demand,
  endOfTransaction,
  groupMayCommit,
  groupWrites,
  isRepeatable as repeats,
  type Leftover,
  type SessionEffect,
  stateAfter,
  type SqlClassifier,
  type Statement,
} from '@understudy/core/sql';
import { Frontend, frontend, type TransactionStatus } from '@understudy/wire';
import type { ReadNeed } from '@understudy/core/routing';
import type { ServerAddress } from '../servers/dial.ts';
import type { LostCommit } from './pending-commit.ts';
import type { PreparedStatement } from '../servers/prepared.ts';
import type { NameChange } from './statement-names.ts';

/** One message of a client, as a range of the chunk in which it came. */
export interface ClientMessage {
  readonly type: number;
  readonly chunk: Buffer;
  readonly start: number;
  readonly end: number;
  /** What Parse, Bind, Describe, Close and Execute refer to; null: nothing that the client prepared. */
  readonly statement: PreparedStatement | null;
  /** Names the portal instead of the statement (Describe, Close). */
  readonly ofPortal: boolean;
  /** It gives or takes names of statements; null: it does neither. */
  readonly change: NameChange | null;
}

/**
 * What PostgreSQL takes as one implicit transaction: a simple Query, a function call, or the messages up to a Sync. A unit runs on one
 * server. It is open while its Sync has not come: a client may ask for answers before (Flush). What has only been prepared by then is a unit of its own, and so is
 * any such part in a transaction that is for a replica.
 */
export interface ClientUnit {
  readonly kind: 'query' | 'extended' | 'function';
  readonly messages: ClientMessage[];
  bytes: number;
  /** The Sync is there, or the kind needs none. */
  complete: boolean;
  /** It ends in a Flush: its client is not told that it is over, and has more to say before its Sync. */
  endsInFlush: boolean;
  /** Such a unit, which came before this one in the same group and is not answered yet. */
  behind: ClientUnit | null;
  /** Messages already sent to a server. */
  sent: number;
  /** Texts that the unit parses or runs, in order. */
  readonly texts: CachedStatement[];
  /** Those of them that it runs. */
  readonly runs: CachedStatement[];
  /** Generation of the classifier that its first text was judged with. */
  generation: number;
  /** Statements that it runs. */
  readonly statements: Statement[];
  readonly effects: SessionEffect[];
  demand: Demand;
  /** It runs a portal that the proxy knows nothing of. */
  runsUnknown: boolean;
  /** Set when the unit must not go to a replica again, with the reason. */
  primaryBecause: string | null;
  /** On the monotonic clock, for the hold timeout. */
  readonly arrivedAtMs: number;
  /** The unit has failed already: what remains of it is skipped up to its Sync. */
  skipped: boolean;
  /** What the unit must see if it reads; null until it is first looked at. */
  need: ReadNeed | null;
  /** Of a group that is sent in pieces: how many messages it had when the need of its last piece was taken. */
  needsFor: number;
  /** When it was first looked at, on the monotonic clock. */
  beganAtMs: number;
  /** When it began to wait for a primary; 0: it does not. */
  heldAtMs: number;
  /** Bytes of it that are counted as waiting in the proxy. */
  waitingBytes: number;
  /** How often it was sent to a server. What was lost with a server that was dying already does not count again. */
  attempts: number;
  /** How many connections could not be made for it. */
  openingsFailed: number;
  /** Which server it was lost with last, and when that began (monotonic). */
  lastLoss: { readonly member: string; readonly atMs: number } | null;
  /** It must not share a connection with other clients' reads again. */
  alone: boolean;
  /** It was running when its connection ended without a word: it may be what killed the server. `ledTerm` null: that was a replica. */
  suspectedSince: { readonly server: ServerAddress; readonly atMs: number; readonly ledTerm: number | null } | null;
  /** Its commit was lost with its server: what has become of it is asked before anything else. */
  lostCommit: LostCommit | null;
  /** It looks like a read, and was lost with a primary before it was known where its names lead. */
  mayHaveOnlyRead: boolean;
  /** It begins a transaction, and was lost with a primary: whether that can be done again is asked first. */
  isLostBegin: boolean;
  /** Commands that the router has to run right behind one of its statements; null: none. */
  inserts: ((statement: Statement) => readonly string[]) | null;
  /** It was sent in a transaction, where what fails cannot be run again. */
  inTransaction: boolean;
  /** Its texts may mean something else than a moment ago: a server must parse them, though it has the same ones prepared. */
  parsesAnew: boolean;
  /** A statement that it uses has come to another result on the server that it was sent to than its client was told. */
  isOutdated: boolean;
  /** The first of its statements that cannot run any more as its client was told, with the error for it; known just before the unit is sent. */
  invalid: { readonly statement: PreparedStatement; readonly error: Buffer; readonly on: object } | null;
  /** It ran while the definitions of the database were in doubt: it may have led anywhere. */
  isUnproven: boolean;
  /** It has waited for the catalogue to be read, and does not do so again. */
  hasWaitedForCatalog: boolean;
  /** Data that its client copied in, or a long batch, went to the server and is not kept. */
  lacksData: boolean;
  /** Reads on replicas have been told to the primary before the unit changes what they read. */
  hasWaitedForReads: boolean;
}

export function newUnit(kind: ClientUnit['kind'], arrivedAtMs: number): ClientUnit {
  return {
    kind,
    messages: [],
    bytes: 0,
    complete: kind !== 'extended',
    endsInFlush: false,
    behind: null,
    sent: 0,
    texts: [],
    runs: [],
    generation: -1,
    statements: [],
    effects: [],
    demand: 'session',
    runsUnknown: false,
    primaryBecause: null,
    arrivedAtMs,
    skipped: false,
    need: null,
    needsFor: 0,
    beganAtMs: 0,
    heldAtMs: 0,
    waitingBytes: 0,
    attempts: 0,
    openingsFailed: 0,
    lastLoss: null,
    alone: false,
    suspectedSince: null,
    lostCommit: null,
    mayHaveOnlyRead: false,
    isLostBegin: false,
    inserts: null,
    inTransaction: false,
    parsesAnew: false,
    isOutdated: false,
    invalid: null,
    isUnproven: false,
    hasWaitedForCatalog: false,
    lacksData: false,
    hasWaitedForReads: false,
  };
}

/**
 * True when the unit has only prepared and described statements so far. A server keeps nothing of that but the statements, which any other can be given, too: it need not
 * be the same one that runs them.
 */
export function onlyPrepares({ messages, sent }: ClientUnit): boolean {
  return sent === 0 && messages.every(({ type, ofPortal }) => type === Frontend.parse || (type === Frontend.describe && !ofPortal));
}

/** One server's death shows on each of its connections by itself, in no order: those that a unit meets within this time are one death. */
const ONE_DEATH_MS = 1000;

/** The connection that the unit was sent on is lost. A unit that loses one server after the other may be why they die, and has a limit. */
export function noteLoss(unit: ClientUnit, member: string, nowMs: number): void {
  const { lastLoss } = unit;
  if (lastLoss?.member === member && nowMs - lastLoss.atMs < ONE_DEATH_MS) unit.attempts -= 1;
  else unit.lastLoss = { member, atMs: nowMs };
}

/** The unit fails before a server has come to the rest of it. */
export function passOver({ messages, sent }: ClientUnit): void {
  for (const { type, statement, change } of messages.slice(sent)) {
    if (type === Frontend.parse && statement?.state === 'pending') statement.state = 'refused';
    change?.settle(false, 0);
  }
}

const STRENGTH: Readonly<Record<Demand, number>> = { session: 0, replica: 1, router: 2, primary: 3 };

/** The demand of two texts in one unit. A session effect beside a read keeps the read where the session's state is. */
export function strongerDemand(a: Demand, b: Demand): Demand {
  return STRENGTH[a] >= STRENGTH[b] ? a : b;
}

/** Takes a text into the unit; `runs` when it is executed and not only prepared. */
export function addText(unit: ClientUnit, text: CachedStatement, runs: boolean): void {
  const sql = text.unit;
  if (unit.runs.length >= BATCH_RUNS && isRepetition(unit, text)) return;
  if (!unit.runsUnknown) unit.demand = unit.texts.length === 0 ? sql.demand : mergeDemand(unit.demand, sql.demand);
  if (unit.texts.length === 0) unit.generation = text.factsGeneration;
  unit.texts.push(text);
  if (!runs) return;
  unit.runs.push(text);
  for (const statement of sql.statements) unit.statements.push(statement);
  for (const effect of sql.effects) unit.effects.push(effect);
}

/** Beyond so many runs a unit is a batch, which may have millions of rows. */
const BATCH_RUNS = 64;

/** The text has run a moment ago, and neither it nor any since has touched session or transaction: once more tells nothing new. */
function isRepetition({ runs }: ClientUnit, text: CachedStatement): boolean {
  for (let at = runs.length - 1; at >= runs.length - BATCH_RUNS; at--) {
    const { effects, statements } = (runs[at] as CachedStatement).unit;
    if (effects.length > 0 || statements.some(({ kind }) => kind !== 'read' && kind !== 'write')) return false;
    if (runs[at] === text) return true;
  }
  return false;
}

/** For a unit whose client has seen answers: what a server has of a batch that is too long to be done again is not kept, but for its first message. */
export function forgetSent(unit: ClientUnit): void {
  if (unit.bytes <= MAX_COPIED_BYTES) return;
  unit.messages.splice(1, unit.sent - 1);
  unit.sent = 1;
  unit.lacksData = true;
}

/** Judges the unit by what is known of the database now: since it came, or since its statements were prepared, definitions may have changed. */
export function judgeAnew(unit: ClientUnit, classifier: SqlClassifier): void {
  if (unit.generation === classifier.generation || unit.texts.length === 0) return;
  const [texts, runs] = [unit.texts.splice(0), unit.runs.splice(0)];
  unit.statements.length = 0;
  unit.effects.length = 0;
  for (const text of texts) {
    classifier.bringUpToDate(text);
    const isRun = runs[0] === text;
    if (isRun) runs.shift();
    addText(unit, text, isRun);
  }
}

function mergeDemand(a: Demand, b: Demand): Demand {
  if (a === b) return a;
  // A read and a change of the session in one unit: only the session's own server gives both.
  if (a === 'session' || b === 'session') return a === 'replica' || b === 'replica' ? 'primary' : strongerDemand(a, b);
  return strongerDemand(a, b);
}

/** True when the text drops every prepared statement of the session: DEALLOCATE ALL, DISCARD ALL. */
export function forgetsAll(text: CachedStatement): boolean {
  return text.unit.effects.some(forgets);
}

export const forgets = (effect: SessionEffect): boolean =>
  (effect.kind === 'deallocate' && effect.name === null) || (effect.kind === 'discard' && effect.target === 'all');

/**
 * True when the unit may write though it is not proven to, as far as the definitions of the database are known: it reads cursors, or goes where only a hint
 * sends it. Not enough to call it a write, but enough to have later reads wait for it.
 */
export function mayWriteUnseen(unit: ClientUnit): boolean {
  if (unit.isUnproven) return true;
  return unit.texts.some(
    text =>
      text.unit.reason.code === 'hint-replica' || text.unit.effects.some(e => e.kind === 'fetch-cursor' || e.kind === 'declare-cursor'),
  );
}

/** True when the unit only reads as far as its texts show. */
export function looksLikeRead({ complete, texts }: ClientUnit): boolean {
  const isRead = ({ kind, reason }: Statement): boolean => kind === 'read' || (kind === 'copy' && reason.code !== 'copy-in');
  return complete && texts.length > 0 && texts.every(text => text.unit.statements.length > 0 && text.unit.statements.every(isRead));
}

/** Functions and relations that the unit names and nobody knows yet. */
export function unknownNames(unit: ClientUnit): readonly string[] {
  if (unit.texts.every(({ unit: sql }) => sql.unknownRelations.length === 0 && sql.unknownFunctions.length === 0)) return NONE;
  return unit.texts.flatMap(({ unit: sql }) => [
    ...sql.unknownRelations,
    ...sql.unknownFunctions.map(({ schema, name }) => `${schema ?? ''}.${name}()`),
  ]);
}

const NONE: readonly string[] = [];

/** True when the statement runs code of the database, as far as its definitions are known: triggers apart, it is what may do anything. */
export function runsCode({ reason }: Statement): boolean {
  return reason.code === 'do-block' || reason.code === 'call' || reason.code.endsWith('-leads');
}

/** What the unit may leave in its session by code that its texts do not show. */
export function leftovers(unit: ClientUnit): Leftover {
  if (unit.texts.some(text => text.unit.leaves === 'unknown')) return 'unknown';
  const isUnknown = unit.kind === 'function' || unit.runsUnknown || unit.isUnproven;
  return isUnknown || unit.texts.some(text => text.unit.leaves === 'state') ? 'state' : 'nothing';
}

/** True when the unit may have changed data: everything but proven reads, session commands and transaction control. */
export function mayWrite(unit: ClientUnit): boolean {
  return unit.kind === 'function' || unit.runsUnknown || groupWrites(unit);
}

const PLAIN_SETTINGS: ReadonlySet<SessionEffect['kind']> = new Set(['set', 'reset', 'reset-all']);

/** True when the unit does nothing but SET, RESET and SHOW settings of the session; an empty text does even less. */
export function isAboutSettings({ complete, texts }: ClientUnit): boolean {
  const isPlain = (each: Statement): boolean =>
    each.kind === 'session' ? PLAIN_SETTINGS.has(each.effect.kind) : each.kind === 'utility' && each.reason.code === 'show';
  return complete && texts.length > 0 && texts.every(text => text.unit.statements.every(isPlain));
}

/** True when the unit, once a server has it, may commit something: then its loss leaves the outcome unknown. */
export function mayCommit(unit: ClientUnit, statusBefore: TransactionStatus, wroteBefore: boolean): boolean {
  // A comment that asks for a replica keeps nothing from writing on the primary.
  const isHinted = unit.texts.some(text => text.unit.reason.code === 'hint-replica');
  if (groupMayCommit(isHinted ? { statements: unit.statements, demand: 'primary' } : unit, statusBefore, wroteBefore)) return true;
  return (unit.kind === 'function' || unit.runsUnknown) && statusAfter(unit, statusBefore) === 'I';
}

/** Outside of a transaction, a block, a procedure or what is done CONCURRENTLY may commit a part of its work, and fail later. */
export function mayCommitMidway({ statements }: ClientUnit): boolean {
  return statements.some(
    ({ kind, reason: { code, detail } }) =>
      code === 'do-block' || code === 'call' || kind === 'unknown' || (code === 'ddl' && detail === 'concurrently'),
  );
}

/** Transaction status after the unit, if nothing in it fails. */
export function statusAfter(unit: ClientUnit, before: TransactionStatus): TransactionStatus {
  return stateAfter(unit.statements, before);
}

/** True when the unit only goes on with portals, whose rows were chosen when they were bound. */
export function onlyFetches({ kind, messages }: ClientUnit): boolean {
  return kind === 'extended' && messages.every(({ type, ofPortal }) => ofPortal || NEEDS_NO_STATEMENT.has(type));
}

const NEEDS_NO_STATEMENT: ReadonlySet<number> = new Set([Frontend.execute, Frontend.sync, Frontend.flush]);

/** The statements that the unit parses, describes or runs, in order; one may stand there several times. */
export function namedStatements({ texts }: ClientUnit): readonly Statement[] {
  return texts.flatMap(text => text.unit.statements);
}

/** True when rows of its portals may be asked for later: they have a name, or not all was asked for. */
export function usesPortalLater({ messages }: ClientUnit): boolean {
  let isOnlyBound = false;
  return messages.some(({ type, chunk, start, end, ofPortal }) => {
    if (type === Frontend.flush) return isOnlyBound;
    if (type === Frontend.close) return ofPortal;
    if (type === Frontend.bind || type === Frontend.execute) isOnlyBound = type === Frontend.bind;
    if (type === Frontend.bind) return frontend.readBindTarget(chunk, start, end).portal !== '';
    if (type !== Frontend.execute) return false;
    const { portal, maxRows } = frontend.readExecute(chunk, start, end);
    return portal !== '' || maxRows > 0;
  });
}

/** True when the unit can be run once more after all that it did was rolled back. */
export function isRepeatable(unit: ClientUnit): boolean {
  return unit.kind !== 'function' && !unit.runsUnknown && !unit.lacksData && unit.texts.every(text => repeats(text.unit));
}

/** True when the unit may have written what no rollback takes back. */
export function mayReachBeyond(unit: ClientUnit): boolean {
  return mayWrite(unit) && !isRepeatable(unit);
}

/** It is refused once its transaction has a snapshot, which even a DISCARD or a Parse takes. */
export const mustBeFirst = ({ effects, statements: [first] }: ClientUnit): boolean =>
  (first?.kind === 'transaction' && first.control.kind === 'begin') ||
  effects.some(({ kind }) => kind === 'import-snapshot' || kind === 'set-transaction');

/** True when the unit starts with a BEGIN, and its client counts on an open transaction behind it. */
export function opensTransaction(unit: ClientUnit): boolean {
  const [first] = unit.statements;
  return first?.kind === 'transaction' && first.control.kind === 'begin' && statusAfter(unit, 'I') !== 'I';
}

/** True for COMMIT, whatever begins with it. */
export function commits(statement: Statement): boolean {
  return statement.kind === 'transaction' && statement.control.kind === 'commit';
}

/** Data for a COPY that the server has begun. As much is kept as a transaction is remembered of, so that it can be done again. */
export function keepCopied(unit: ClientUnit, message: ClientMessage): void {
  unit.bytes += message.end - message.start;
  unit.lacksData ||= unit.kind !== 'query' || unit.statements.length !== 1 || unit.bytes > MAX_COPIED_BYTES;
  if (!unit.lacksData) unit.messages.push(message);
  else if (unit.kind === 'query') unit.messages.length = 1;
  unit.sent = unit.messages.length;
}

const MAX_COPIED_BYTES = 1024 * 1024;

/** How the unit ends a transaction that is already lost: COMMIT and ROLLBACK both end it, anything else does not. */
export function endsTransaction(unit: ClientUnit): 'commit' | 'rollback' | null {
  return endOfTransaction(unit.statements);
}
