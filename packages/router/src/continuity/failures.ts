// Maps the failures that `decideContinuity` returns to the errors that clients receive.

import type { ContinuityFailure } from '@understudy/core/continuity';
import {
  backendCrashedError,
  commitOutcomeUnknownError,
  noServerAvailableError,
  type RouterFailure,
  readInterruptedError,
  transactionLostError,
  transactionWithEffectsLostError,
} from '../errors.ts';

const CREATE_ERROR: Readonly<Record<ContinuityFailure['error'], (reason: string) => RouterFailure>> = {
  'rolled-back': transactionLostError,
  'outcome-unknown': commitOutcomeUnknownError,
  'replay-failed': transactionLostError,
  'read-interrupted': readInterruptedError,
  'backend-crashed': backendCrashedError,
  'no-server': noServerAvailableError,
};

/** `hasOutsideEffects` is the result of `mayHaveHadOutsideEffects`. */
export const toRouterFailure = (
  { error, reason }: Pick<ContinuityFailure, 'error' | 'reason'>,
  hasOutsideEffects: boolean,
): RouterFailure =>
  error === 'rolled-back' && hasOutsideEffects ? transactionWithEffectsLostError(reason) : CREATE_ERROR[error](reason);
