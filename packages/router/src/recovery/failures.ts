// Maps the failures that `decideRecovery` returns to the errors that clients receive.

import type { RecoveryFailure } from '@understudy/core/recovery';
import {
  backendCrashedError,
  commitOutcomeUnknownError,
  noServerAvailableError,
  type RouterFailure,
  readInterruptedError,
  transactionLostError,
  transactionWithEffectsLostError,
} from '../errors.ts';

const CREATE_ERROR: Readonly<Record<RecoveryFailure['error'], (reason: string) => RouterFailure>> = {
  'rolled-back': transactionLostError,
  'outcome-unknown': commitOutcomeUnknownError,
  'replay-failed': transactionLostError,
  'read-interrupted': readInterruptedError,
  'backend-crashed': backendCrashedError,
  'no-server': noServerAvailableError,
};

/** `hasOutsideEffects` is the result of `mayHaveHadOutsideEffects`. */
export const toRouterFailure = (
  { error, reason }: Pick<RecoveryFailure, 'error' | 'reason'>,
  hasOutsideEffects: boolean,
): RouterFailure =>
  error === 'rolled-back' && hasOutsideEffects ? transactionWithEffectsLostError(reason) : CREATE_ERROR[error](reason);
