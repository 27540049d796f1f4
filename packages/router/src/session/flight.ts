// The record of a request that was sent to a backend and is not complete yet. It tracks how much of the response the client has seen, which decides whether the request can still be retried.

import { Backend, type TransactionStatus } from '@understudy/wire';
import { type ClientUnit, commits, mayWrite, statusAfter } from '../units/client-unit.ts';
import type { RouterFailure } from '../errors.ts';
import type { PendingCommit } from '../units/pending-commit.ts';
import { AnswerDigest } from './answer-digest.ts';
import { drawsNumbers } from './given-numbers.ts';
import type { ServerConnection } from '../servers/server-connection.ts';
import type { AnsweredStatement } from '../telling/statement-watch.ts';

/** A request that a backend is working on. */
export interface Flight {
  readonly unit: ClientUnit;
  readonly from: ServerConnection;
  readonly sentAtMs: number;
  /** Human-readable reason for the choice of server. */
  readonly because: string;
  /** Transaction status before the request, and the expected status after it if nothing fails. */
  readonly before: TransactionStatus;
  after: TransactionStatus;
  /** Response messages withheld from the client while the request could still be retried. Null once they are released. */
  held: Buffer[] | null;
  /** An error that the client receives instead of the rest of the response. */
  replaced: RouterFailure | null;
  /** The response is discarded, because the request will be retried. */
  again: boolean;
  /** Part of the response has been sent to the client. */
  answered: boolean;
  failed: boolean;
  /** Size of the response so far. */
  bytes: number;
  /** Checksum of the response, kept where a transaction replay may need it. */
  digest: AnswerDigest | null;
  /** Rows returned by an INSERT in a transaction, which contain the generated sequence values. Null if they are not needed or too large. */
  rows: Buffer[] | null;
  /** At least one statement has completed, and may have committed by itself. */
  completed: boolean;
  /** Number of BindComplete messages received. */
  bound: number;
  /** Number of CommandComplete messages received. */
  tags: number;
  /** The CommandComplete of a simple Query that was converted to the extended protocol. It is withheld until the commit, because the client takes it to mean that the change is committed. */
  tag: Buffer | null;
  /** The backend sent a FATAL error instead of a result, so the statement certainly did not take effect. */
  fatal: boolean;
  /** The rest of the client's request goes to another server. The router ends this part with a Sync of its own. */
  split: boolean;
  /** Set if the request ends in a commit whose status can be resolved after a loss. A short response is then withheld until it is complete. */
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

/** Returns true for a simple Query that was sent as extended-protocol messages; see `sendRequest`. */
export function isSentInParts({ unit, commit }: Flight): boolean {
  return commit?.asked === 'after-statement' && unit.kind === 'query';
}

/** Returns true for messages that reveal no data. A request can be retried elsewhere as long as only these have arrived. */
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

/** Returns true if a transaction that wrote may commit during the request or at its end. Another transaction may be open afterwards. */
export function mayHaveCommitted({ from, after, before, unit }: Flight, wroteBefore: boolean): boolean {
  if (from.role !== 'primary' || (after !== 'I' && !unit.statements.some(commits))) return false;
  return mayWrite(unit) || (before !== 'I' && wroteBefore);
}

/** Describes a completed request for the statement statistics. */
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
