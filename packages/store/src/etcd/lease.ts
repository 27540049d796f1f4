// Manages the etcd lease to which a process's member reports and topic messages are attached.

import { monotonicMs } from '@understudy/os';
import { EtcdError, type EtcdGateway, GRPC_NOT_FOUND } from './gateway.ts';

/** A process's leased keys are deleted this many seconds after it has exited. */
const TTL_SECONDS = 5;

/**
 * A lease that makes etcd delete a process's keys after the process has exited, so that processes that start later do
 * not see stale keys. The lease is not used for failure detection: each member measures the age of reports with its own
 * clock.
 */
export class EtcdLease {
  readonly #gateway: EtcdGateway;
  #id: string | null = null;
  #renewedAtMs = Number.NEGATIVE_INFINITY;
  #granting: Promise<string> | null = null;

  constructor(gateway: EtcdGateway) {
    this.#gateway = gateway;
  }

  /**
   * Runs a write with the lease, granting or renewing the lease as needed. If the lease has expired, the write is
   * retried once with a new lease.
   */
  async withLease<Result>(write: (leaseId: string) => Promise<Result>): Promise<Result> {
    const id = await this.#ensureLease();
    try {
      return await write(id);
    } catch (error) {
      if (!(error instanceof EtcdError) || error.status !== GRPC_NOT_FOUND) throw error;
      if (this.#id === id) this.#id = null;
      return await write(await this.#ensureLease());
    }
  }

  /** Revokes the lease, which deletes all attached keys at once. */
  async revoke(): Promise<void> {
    const id = this.#id;
    this.#id = null;
    if (id !== null) await this.#gateway.call('lease/revoke', { ID: id });
  }

  async #ensureLease(): Promise<string> {
    if (this.#id === null) {
      this.#granting ??= this.#grant().finally(() => {
        this.#granting = null;
      });
      return await this.#granting;
    }
    if (monotonicMs() - this.#renewedAtMs > (TTL_SECONDS * 1000) / 3) void this.#renew(this.#id);
    return this.#id;
  }

  async #grant(): Promise<string> {
    const { ID } = await this.#gateway.call<{ ID: string }>('lease/grant', { TTL: String(TTL_SECONDS) });
    this.#id = ID;
    this.#renewedAtMs = monotonicMs();
    return ID;
  }

  /**
   * Renews the lease. The caller does not wait for the renewal, so its write is not delayed. A failed renewal is
   * retried with the next write.
   */
  async #renew(id: string): Promise<void> {
    const previousRenewalMs = this.#renewedAtMs;
    this.#renewedAtMs = monotonicMs();
    try {
      const { result } = await this.#gateway.call<{ result?: { TTL?: string } }>('lease/keepalive', { ID: id });
      if (!result?.TTL && this.#id === id) this.#id = null;
    } catch {
      this.#renewedAtMs = previousRenewalMs;
    }
  }
}
