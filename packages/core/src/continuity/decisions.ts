// The results of `decideContinuity`.

import type { RequestDoubt } from './facts.ts';

type ContinuityError =
  /** The transaction certainly did not commit: 40001, or 57P01 if it may have had effects outside the database. */
  | 'rolled-back'
  /** 08007: the transaction may have committed. */
  | 'outcome-unknown'
  /** 40001: the transaction is rolled back, because it could not continue as if nothing had happened. */
  | 'replay-failed'
  /** 40001: the client has received only part of a read's rows. */
  | 'read-interrupted'
  /** 57P02: the request may have crashed its server. */
  | 'backend-crashed'
  /** 57P03: the request has been lost with too many servers. */
  | 'no-server';

/** An error for the client. `reason` is a human-readable explanation, and is empty if the error needs none. */
export interface ContinuityFailure {
  readonly kind: 'fail';
  readonly error: ContinuityError;
  readonly reason: string;
}

/** Send the request again. */
export interface Retry {
  readonly kind: 'retry';
}

/** Find this out, and then decide again. `subject` is the name of the finding. */
export interface Check<Subject extends string> {
  readonly kind: 'check';
  readonly subject: Subject;
}

export type ConnectionLossDecision =
  /** Close the client's connection without an error, which the client could not read. */
  | { readonly kind: 'disconnect' }
  /** Nothing has committed. Keep the transaction for a replay, and queue the requests again with these doubts. */
  | { readonly kind: 'replay'; readonly doubts: readonly RequestDoubt[] }
  /** Something may have committed. Queue the requests again, and resolve these doubts in order. */
  | { readonly kind: 'check-commit-status'; readonly doubts: readonly RequestDoubt[] }
  /** The transaction, if there is one, cannot continue. Each request is retried or fails. */
  | { readonly kind: 'abandon'; readonly reason: string; readonly requests: readonly (Retry | ContinuityFailure)[] };

export type RequestContinuityDecision =
  | Check<'crashedBackend' | 'commitStatus' | 'externalEffect' | 'mayHaveWritten'>
  /** Send the client the response of a successful commit. */
  | { readonly kind: 'committed' }
  | Retry
  | ContinuityFailure;

export type TransactionContinuityDecision =
  | Check<'reads' | 'externalEffect' | 'locks'>
  /** Run the recorded requests again, and then decide again. */
  | { readonly kind: 'replay' }
  /** The replayed transaction takes the place of the lost one. */
  | { readonly kind: 'resume' }
  /** End the transaction without a server, and report this outcome. */
  | { readonly kind: 'end'; readonly outcome: 'commit' | 'rollback' }
  | ContinuityFailure;

export type ContinuityDecision = ConnectionLossDecision | RequestContinuityDecision | TransactionContinuityDecision;
