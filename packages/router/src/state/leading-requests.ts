// The reads and the setup of a transaction before its first write, and which of those reads have preceded its BEGIN on
// the primary. `replay/verify-reads.ts` explains why that matters.

import { type ClientRequest, withoutLargeMessages } from '../requests/client-request.ts';
import { describeRequest } from '../requests/description/describe-request.ts';

/** The reads beyond these limits count as changed. */
const MAX_REQUESTS = 1_000;
const MAX_BYTES = 1024 * 1024;

export interface LeadingRequest {
  readonly request: ClientRequest;
  /** See `ResponseDigest`. Null if the response cannot be compared. */
  readonly digest: string | null;
  readonly isRead: boolean;
}

export class LeadingRequests {
  /** A read whose result was no longer the same after the BEGIN on the primary, or null if none is known. */
  changedRead: ClientRequest | null = null;
  readonly #requests: LeadingRequest[] = [];
  #bytes = 0;
  #isClosed = false;
  /** The numbers of requests up to the last read, and up to the last one that is known to precede the BEGIN. */
  #readCount = 0;
  #unverifiedCount = 0;
  #unprotectedUntilMs = Number.NEGATIVE_INFINITY;

  /** Records a request that has completed. A read that has failed needs no record, because it has shown no rows. */
  add(request: ClientRequest, digest: string | null, kind: 'setup' | 'replica-read' | 'other-read'): void {
    if (this.#isClosed) return;
    this.#bytes += request.bytes;
    this.#isClosed = this.#requests.length >= MAX_REQUESTS || this.#bytes > MAX_BYTES;
    const isRead = kind !== 'setup' || this.#isClosed;
    this.#requests.push(
      this.#isClosed ? { request: withoutLargeMessages(request), digest: null, isRead } : { request, digest, isRead },
    );
    if (isRead) this.#readCount = this.#requests.length;
    if (kind === 'replica-read' && request.arrivedAtMs <= this.#unprotectedUntilMs)
      this.#unverifiedCount = this.#readCount;
  }

  /** Call this when the transaction has written. A replay compares its later reads anyway. */
  close(): void {
    this.#isClosed = true;
  }

  /** Call this before a read goes to a replica while the primary has no BEGIN. */
  recordUnprotectedRead({ arrivedAtMs }: ClientRequest): void {
    this.#unprotectedUntilMs = arrivedAtMs;
  }

  /** Call this whenever a BEGIN goes to a primary, unless `EarlyBegin` sends it. */
  recordLateBegin(): void {
    this.#unverifiedCount = this.#readCount;
  }

  /** Counts the requests up to the last read that precedes the BEGIN. `hasBegun` is false if that is yet to come. */
  countUnverified(hasBegun: boolean): number {
    return this.changedRead !== null ? 0 : hasBegun ? this.#unverifiedCount : this.#readCount;
  }

  listUnverified(): readonly LeadingRequest[] {
    return this.#requests.slice(0, this.countUnverified(true));
  }

  /** True if a setting may have changed after the first read. */
  get hasSettingAfterRead(): boolean {
    const first = this.#requests.findIndex(({ isRead }) => isRead);
    return this.#requests.some(({ request, isRead }, i) => {
      if (isRead || i < first) return false;
      const { mayChangeSettings, hasRollback } = describeRequest(request);
      return mayChangeSettings || hasRollback;
    });
  }

  recordVerification(changedRead: ClientRequest | null): void {
    this.#unverifiedCount = 0;
    this.changedRead = changedRead;
  }
}
