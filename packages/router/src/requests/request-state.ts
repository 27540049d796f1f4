// The state of a request, which determines what the dispatcher does with it next.

import type { RequestDoubt } from '@understudy/core/continuity';
import type { ServerAddress } from '../backend/socket.ts';
import type { LostCommit } from './pending-commit.ts';

/** The server on which a request was last lost, and the time of the first loss in that failure (monotonic clock). */
interface LastLoss {
  readonly member: string;
  readonly atMs: number;
}

/** A request that was lost, and that needs a decision before it is completed or sent again. */
export interface RequestInDoubt {
  readonly kind: 'in-doubt';
  readonly loss: LastLoss;
  readonly doubt:
    | { readonly kind: Exclude<RequestDoubt, 'commit'> }
    | { readonly kind: 'commit'; readonly commit: LostCommit };
  /**
   * Set if the connection closed without an error message while the request was running, which suggests that the
   * request crashed the server. `primaryTerm` is null if the server was a replica.
   */
  readonly silentClose: {
    readonly server: ServerAddress;
    readonly atMs: number;
    readonly primaryTerm: number | null;
  } | null;
}

export type RequestState =
  /** The request can be routed, or continued on the backend that has its first messages. */
  | { readonly kind: 'ready' }
  /** An earlier part was split off; see `hasNextPart`. If that part fails, this request is skipped. */
  | {
      readonly kind: 'after-part';
      readonly previousPart: { readonly isSkipped: boolean };
      /** True if the client has sent a cancel request, which may have come too late for the earlier part. */
      readonly isCanceled?: true;
    }
  /** The request has failed, and its remaining messages are skipped up to the Sync. */
  | { readonly kind: 'skipped' }
  | RequestInDoubt
  /** The request was lost, and may be sent again. */
  | { readonly kind: 'retrying'; readonly loss: LastLoss }
  /**
   * The router has queued this empty request itself, so that the lost transaction of an idle client is replayed. The
   * request is never sent or answered.
   */
  | { readonly kind: 'replay-trigger' };
