// Pauses and resumes the clients that send large messages, as `UploadBudget` decides.

import { UPLOAD_REVIEW_INTERVAL_MS, UploadBudget, type Uploader } from '@understudy/core/routing';

export interface UploadingClient extends Uploader {
  setUploadWaiting(isWaiting: boolean): void;
}

/** The uploads of one router. Its timer runs only while there are any. */
export class UploadGate {
  readonly #budget = new UploadBudget<UploadingClient>();
  #timer: NodeJS.Timeout | null = null;

  /** Call this when `bytes` more of a large message have arrived, and the message is still incomplete. */
  onPart(client: UploadingClient, bytes: number, messageBytes: number): void {
    this.#timer ??= setTimeout(() => this.#review(), UPLOAD_REVIEW_INTERVAL_MS).unref();
    if (!this.#budget.recordPart(client, bytes, messageBytes)) return;
    client.setUploadWaiting(true);
    this.#admit();
  }

  onArrival(client: UploadingClient): void {
    this.#budget.recordArrival(client);
    client.setUploadWaiting(false);
  }

  /** Call this when the client's requests or its session have ended. */
  release(client: UploadingClient): void {
    if (this.#budget.remove(client)) this.#admit();
  }

  #review(): void {
    this.#budget.review();
    this.#admit();
    if (this.#budget.isEmpty) this.#timer = null;
    else this.#timer?.refresh();
  }

  #admit(): void {
    for (const client of this.#budget.admit()) client.setUploadWaiting(false);
  }
}
