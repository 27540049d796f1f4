// Sends completed requests again, and compares each response with the digest of the one that the client received.

import { BackendMessageType } from '@understudy/wire';
import type { BackendConnection, BackendConnectionOwner } from '../backend/connection.ts';
import { type ClientRequest } from '../requests/client-request.ts';
import { type SendContext, sendRequest } from '../requests/send-request.ts';
import { addErrorToDigest, ResponseDigest } from './response-digest.ts';

/** Result of replaying a transaction on another server. */
export type ReplayOutcome =
  /** Every response matched, so the transaction can continue. */
  | { readonly kind: 'same' }
  /** A response differed. `index` is the request's position among the recorded ones. */
  | { readonly kind: 'differs'; readonly index: number }
  | { readonly kind: 'lost'; readonly cause: Error };

export type OnDifference = 'stop' | 'finish';

type Digests = readonly { readonly digest: string | null }[];

/** Pipelines the requests on an idle connection, whose owner is restored afterwards. */
export function replayBatch(
  requests: readonly ClientRequest[],
  recorded: Digests,
  connection: BackendConnection,
  sendContext: SendContext,
  onDifference: OnDifference,
): Promise<ReplayOutcome> {
  return new Promise(resolve => {
    const giveBack = connection.lendTo(
      new ReplayVerifier(recorded, onDifference, outcome => {
        giveBack();
        resolve(outcome);
      }),
    );
    // Pipeline all requests. If any response differs, the whole transaction is rolled back anyway.
    for (const request of requests) {
      request.progress.markSent(0);
      sendRequest(request, connection, sendContext);
    }
    connection.flush();
  });
}

/** Owns the connection during a replay, and compares each response's digest with the recorded one. */
class ReplayVerifier implements BackendConnectionOwner {
  readonly #recorded: Digests;
  readonly #onOutcome: (outcome: ReplayOutcome) => void;
  readonly #onDifference: OnDifference;
  #outcome: ReplayOutcome = { kind: 'same' };
  #index = 0;
  #digest = new ResponseDigest();

  constructor(recorded: Digests, onDifference: OnDifference, onOutcome: (outcome: ReplayOutcome) => void) {
    this.#onDifference = onDifference;
    this.#recorded = recorded;
    this.#onOutcome = onOutcome;
  }

  onResponse(_from: BackendConnection, type: number, chunk: Buffer, start: number, end: number): void {
    if (type === BackendMessageType.errorResponse) addErrorToDigest(this.#digest, chunk, start, end);
    else if (type !== BackendMessageType.readyForQuery) this.#digest.add(chunk, start, end);
    else this.#finishRequest();
  }

  #finishRequest(): void {
    if (this.#outcome.kind === 'same' && this.#digest.value !== this.#recorded[this.#index]?.digest)
      this.#outcome = { kind: 'differs', index: this.#index };
    this.#digest = new ResponseDigest();
    this.#index += 1;
    const stops = this.#outcome.kind === 'differs' && this.#onDifference === 'stop';
    if (stops || this.#index === this.#recorded.length) this.#onOutcome(this.#outcome);
  }

  onLost(_from: BackendConnection, cause: Error): void {
    this.#onOutcome({ kind: 'lost', cause });
  }
}
