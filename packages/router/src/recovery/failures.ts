// Maps the failures that `decideRecovery` returns to the errors that clients receive.

import type { RecoveryFailure } from '@understudy/core/recovery';
import {
  backendCrashedError,
  commitOutcomeUnknownError,
  noServerAvailableError,
  type RouterFailure,
  readInterruptedError,
  serverLostRollbackError,
  transactionReplayFailedError,
} from '../errors.ts';

const CREATE_ERROR: Readonly<Record<RecoveryFailure['error'], (reason: string) => RouterFailure>> = {
  'rolled-back': serverLostRollbackError,
  'outcome-unknown': commitOutcomeUnknownError,
  'replay-failed': transactionReplayFailedError,
  'read-interrupted': readInterruptedError,
  'backend-crashed': backendCrashedError,
  'no-server': noServerAvailableError,
};

export const toRouterFailure = ({ error, reason }: RecoveryFailure): RouterFailure => CREATE_ERROR[error](reason);
