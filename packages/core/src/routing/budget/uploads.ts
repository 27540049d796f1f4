// Decides when a router reads an upload, which is a large message that it must hold in memory as a whole.
//
// The budget makes a burst of uploads take turns. It is no hard limit, because it counts an upload only while waiting
// for that one is sure to be brief: not if its client is slow, and not if its statement may be waiting for a lock.

export const UPLOAD_REVIEW_INTERVAL_MS = 100;
/** A message counts if this much of it arrives between two reviews. */
export const MIN_UPLOAD_BYTES: number = 1024 * 1024;

const BUDGET_BYTES = 64 * 1024 * 1024;
/** An upload of any size leaves room for small ones. */
const MAX_CHARGE_BYTES = 0.75 * BUDGET_BYTES;
const MAX_RUNNING_REVIEWS = 1_000 / UPLOAD_REVIEW_INTERVAL_MS;
/** Each time that an upload has waited this long, it may exceed the budget once more, so none waits forever. */
const OVERDRAFT_REVIEWS = 10_000 / UPLOAD_REVIEW_INTERVAL_MS;

interface Upload {
  /** A `slow` upload is read without counting. A `running` one has arrived, and its request has not ended. */
  state: 'slow' | 'waiting' | 'arriving' | 'running';
  /** The number of reviews in this state. */
  reviews: number;
  bytesSinceReview: number;
  readonly chargeBytes: number;
}

export interface Uploader {
  /** Such a client goes first, because the other uploads may need its locks. */
  readonly mayHoldLocks: boolean;
  /** True while the router itself works on the message. */
  readonly isScanning: boolean;
}

/** The latest upload of each client of one router. Call {@link admit} after each change. */
export class UploadBudget<Client extends Uploader> {
  readonly #uploads = new Map<Client, Upload>();

  get isEmpty(): boolean {
    return this.#uploads.size === 0;
  }

  /** Records `bytes` more of an incomplete message. Returns true if the client must now wait to be admitted. */
  recordPart(client: Client, bytes: number, messageBytes: number): boolean {
    let upload = this.#uploads.get(client);
    if (upload === undefined || upload.state === 'running') {
      const chargeBytes = Math.min(messageBytes, MAX_CHARGE_BYTES);
      upload = { state: 'slow', reviews: 0, bytesSinceReview: 0, chargeBytes };
      this.#uploads.delete(client);
      this.#uploads.set(client, upload);
    }
    upload.bytesSinceReview += bytes;
    if (upload.state === 'slow' && upload.bytesSinceReview >= MIN_UPLOAD_BYTES) enter(upload, 'waiting');
    return upload.state === 'waiting';
  }

  recordArrival(client: Client): void {
    const upload = this.#uploads.get(client);
    if (upload !== undefined) enter(upload, 'running');
  }

  /** Returns false if the client had no upload. */
  remove(client: Client): boolean {
    return this.#uploads.delete(client);
  }

  /** Stops counting the uploads that take long. Call this every `UPLOAD_REVIEW_INTERVAL_MS`. */
  review(): void {
    for (const [client, upload] of this.#uploads) {
      if (!client.isScanning) upload.reviews += 1;
      const { state, reviews, bytesSinceReview } = upload;
      upload.bytesSinceReview = 0;
      // The first review comes after only a part of the interval.
      const isSlow = state === 'arriving' && reviews > 1 && bytesSinceReview < MIN_UPLOAD_BYTES;
      if (isSlow || state === 'slow' || (state === 'running' && reviews > MAX_RUNNING_REVIEWS)) this.remove(client);
    }
  }

  /** Returns the clients whose wait ends now. */
  admit(): Client[] {
    let freeBytes = BUDGET_BYTES;
    for (const { state, chargeBytes } of this.#uploads.values())
      if (state === 'arriving' || state === 'running') freeBytes -= chargeBytes;
    const waiting = [...this.#uploads].filter(([, { state }]) => state === 'waiting');
    waiting.sort(([a], [b]) => Number(b.mayHoldLocks) - Number(a.mayHoldLocks));
    const admitted: Client[] = [];
    for (const [client, upload] of waiting) {
      // A fixed deadline would admit the rest of a burst at once.
      const overdraftBytes = BUDGET_BYTES * Math.floor(upload.reviews / OVERDRAFT_REVIEWS);
      if (upload.chargeBytes > freeBytes + overdraftBytes) continue;
      freeBytes -= upload.chargeBytes;
      enter(upload, 'arriving');
      admitted.push(client);
    }
    return admitted;
  }
}

function enter(upload: Upload, state: Upload['state']): void {
  upload.state = state;
  upload.reviews = 0;
}
