import { Backend, type TransactionStatus } from '@understudy/wire';
import { type ClientUnit, commits, mayWrite, statusAfter } from '../units/client-unit.ts';
import type { RouterFailure } from '../errors.ts';
import type { PendingCommit } from '../units/pending-commit.ts';
import { AnswerDigest } from './answer-digest.ts';
import { drawsNumbers } from './given-numbers.ts';
import type { ServerConnection } from '../servers/server-connection.ts';
import type { AnsweredStatement } from '../telling/statement-watch.ts';

/** One unit that a server works on. */
export interface Flight {
  readonly unit: ClientUnit;
  readonly from: ServerConnection;
  readonly sentAtMs: number;
  /** Why it was sent there, for people. */
  readonly because: string;
  /** Transaction status before and after it, as far as it goes well. */
  readonly before: TransactionStatus;
  after: TransactionStatus;
  /** Answers of a replica that are held back as long as the unit could still be run elsewhere. Null: released. */
  held: Buffer[] | null;
  /** What the client gets instead of the rest of the answer. */
  replaced: RouterFailure | null;
  /** Nothing of the answer goes on: the unit will be run again. */
  again: boolean;
  /** Something of the answer has gone to the client. */
  answered: boolean;
  failed: boolean;
  /** Size of the answer so far. */
  bytes: number;
  /** Of the answer, where it may be needed to tell whether the transaction can go on elsewhere. */
  digest: AnswerDigest | null;
  /** The rows of an INSERT in a transaction, which hold the numbers of the new ones; null: they are not needed, or too many. */
  rows: Buffer[] | null;
  /** A statement of it is done, which may have committed by itself. */
  completed: boolean;
  /** Binds that the server has taken. */
  bound: number;
  /** Statements that it has completed. */
  tags: number;
  /** The end of the answer to a simple Query that was sent in parts: to its client it says that the change is committed. */
  tag: Buffer | null;
  /** The server has said that it ends the connection instead of answering: the statement is surely not done. */
  fatal: boolean;
  /** The client has more to send for this unit, but elsewhere: its end on this server is the proxy's. */
  split: boolean;
  /** It ends in a commit whose outcome can be found out elsewhere. Its answer is kept back until it is whole, if it is short. */
  readonly commit: PendingCommit | null;
}

export function newFlight(
  unit: ClientUnit,
  from: ServerConnection,
  before: TransactionStatus,
  retry: 'may-retry' | 'final',
  sentAtMs: number,
  because: string,
  commit: PendingCommit | null = null,
): Flight {
  const after = statusAfter(unit, before);
  const isAlone = before === 'I' && after === 'I';
  return {
    unit,
    from,
    sentAtMs,
    because,
    before,
    after,
    held: retry === 'may-retry' || commit !== null ? [] : null,
    replaced: null,
    again: false,
    answered: false,
    failed: false,
    bytes: 0,
    digest: isAlone ? null : new AnswerDigest(),
    rows: !isAlone && drawsNumbers(unit) ? [] : null,
    completed: false,
    bound: 0,
    tags: 0,
    tag: null,
    fatal: false,
    split: false,
    commit,
  };
}

/** It is a simple Query that went to its server in messages of the extended protocol: see sendUnit. */
export function isSentInParts({ unit, commit }: Flight): boolean {
  return commit?.asked === 'after-statement' && unit.kind === 'query';
}

/** Messages that say nothing yet about the data: as long as only these have come, the unit can be run elsewhere. */
export function isPreliminary(type: number): boolean {
  switch (type) {
    case Backend.parseComplete:
    case Backend.bindComplete:
    case Backend.closeComplete:
    case Backend.parameterDescription:
    case Backend.rowDescription:
    case Backend.noData:
      return true;
    default:
      return false;
  }
}

/** Within this unit, or with its end, a transaction may commit that wrote. Another one may be open after it. */
export function mayHaveCommitted({ from, after, before, unit }: Flight, wroteBefore: boolean): boolean {
  if (from.role !== 'primary' || (after !== 'I' && !unit.statements.some(commits))) return false;
  return mayWrite(unit) || (before !== 'I' && wroteBefore);
}

/** The flight for whoever looks at what is routed. */
export function answeredStatement(
  { unit, from, before, because, sentAtMs }: Pick<Flight, 'unit' | 'from' | 'before' | 'because' | 'sentAtMs'>,
  nowMs: number,
): AnsweredStatement {
  return {
    fingerprint: unit.texts[0]?.fingerprint ?? NO_TEXT,
    kind: unit.demand === 'replica' && before === 'I' ? 'read' : mayWrite(unit) ? 'write' : 'other',
    member: from.member,
    reason: because,
    waitMs: Math.max(0, sentAtMs - unit.arrivedAtMs),
    runMs: nowMs - sentAtMs,
    endedAtMs: performance.timeOrigin + nowMs,
  };
}

const NO_TEXT: Uint8Array = new Uint8Array();
