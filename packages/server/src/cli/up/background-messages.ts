// IPC messages from a detached supervisor to the `up --detach` command that started it.

import { ERROR_CATALOG, type ErrorCode, UnderstudyError } from '@understudy/core/cluster';
import { asUnderstudyError, toErrorResponse } from '../../api/errors.ts';
import type { ErrorBody } from '../../api/types.ts';
import type { ProgressEvent } from '../../cluster-dir/progress.ts';
import type { ConnectionInstructions } from '../client/connection-info.ts';

export type ReadyCluster = Omit<ConnectionInstructions, 'mode'>;

/** A message from the detached supervisor to its parent command. */
export type DetachedSupervisorMessage =
  | { readonly kind: 'progress'; readonly event: ProgressEvent }
  | ({ readonly kind: 'healthy' } & ReadyCluster)
  | { readonly kind: 'failed'; readonly error: ErrorBody };

type OutgoingMessage =
  Exclude<DetachedSupervisorMessage, { kind: 'failed' }> | { readonly kind: 'failed'; readonly error: unknown };

/** Resolves once the message has been sent. Does nothing if the parent command has disconnected. */
export async function sendToParent(message: OutgoingMessage): Promise<void> {
  if (!process.connected) return;
  const serialized =
    message.kind === 'failed'
      ? { kind: 'failed', error: toErrorResponse(asUnderstudyError(message.error)).error }
      : message;
  await new Promise<void>(resolve => process.send?.(serialized, undefined, undefined, () => resolve()));
}

/** Rebuilds an error that the detached supervisor sent, so that the parent command can throw it. */
export function deserializeError({ code, details }: ErrorBody): UnderstudyError {
  return Object.hasOwn(ERROR_CATALOG, code)
    ? new UnderstudyError(code as ErrorCode, details)
    : new UnderstudyError('internal-error', { why: code });
}
