// Polls one server of an unmanaged cluster for its role, timeline and system identifier.

import {
  type Address,
  formatAddress,
  parseServerRole,
  SERVER_ROLE_QUERY,
  type ServerRoleReport,
  SYSTEM_IDENTIFIER_QUERY,
} from '@understudy/core/routing';
import { BackendMessageType } from '@understudy/wire';
import type { BackendConnection, BackendConnectionOwner } from '../backend/connection.ts';
import type { RouterOptions } from '../options.ts';
import { connectAsRouterRole } from '../pool/internal-connection.ts';

/**
 * The polling interval while a primary is known. While there is no primary, the shorter interval below applies, so that
 * a promotion is noticed quickly.
 */
const POLL_INTERVAL_MS = 250;
const NO_PRIMARY_POLL_INTERVAL_MS = 50;

export interface RolePollerListener {
  /** True while there is no primary. */
  readonly isPrimaryMissing: boolean;
  /** Called with the result of each poll, or with null if the server is unreachable. */
  onReport(id: string, report: ServerRoleReport | null): void;
}

/**
 * Polls one server at an interval, on a persistent connection. Two events trigger an immediate poll: the loss of the
 * connection, and a ParameterStatus message, which the server sends on promotion (in_hot_standby).
 */
export class ServerRolePoller implements BackendConnectionOwner {
  readonly address: Address;
  readonly id: string;
  readonly #options: RouterOptions;
  readonly #owner: RolePollerListener;
  #connection: BackendConnection | null = null;
  #systemIdentifier: string | null = null;
  #timeline = 0;
  #isPolling = false;
  /** True if another poll was requested while the current poll was running. */
  #needsAnotherPoll = false;
  #timer: NodeJS.Timeout | null = null;
  #ended = false;

  constructor(address: Address, options: RouterOptions, owner: RolePollerListener) {
    this.address = address;
    this.id = formatAddress(address);
    this.#options = options;
    this.#owner = owner;
  }

  /** Polls now and schedules the next poll. Resolves when this poll has completed or failed. */
  async poll(): Promise<void> {
    if (this.#ended) return;
    if (this.#isPolling) {
      this.#needsAnotherPoll = true;
      return;
    }
    if (this.#timer !== null) clearTimeout(this.#timer);
    this.#timer = null;
    this.#isPolling = true;
    this.#needsAnotherPoll = false;
    let report = await this.#fetchReport().catch(() => null);
    // A lost connection does not mean that the server is down, so try again on a new connection.
    if (report === null && this.#needsAnotherPoll) report = await this.#fetchReport().catch(() => null);
    this.#isPolling = false;
    if (this.#ended) return;
    this.#owner.onReport(this.id, report);
    const waitMs =
      this.#needsAnotherPoll && report !== null
        ? 0
        : this.#owner.isPrimaryMissing
          ? NO_PRIMARY_POLL_INTERVAL_MS
          : POLL_INTERVAL_MS;
    this.#timer = setTimeout(() => void this.poll(), waitMs).unref();
  }

  end(): void {
    this.#ended = true;
    if (this.#timer !== null) clearTimeout(this.#timer);
    this.#connection?.end();
    this.#connection = null;
  }

  async #fetchReport(): Promise<ServerRoleReport | null> {
    const connection = (this.#connection ??= await this.#open());
    const timer = setTimeout(() => this.#onTimeout(connection), this.#options.connectTimeoutMs);
    try {
      this.#systemIdentifier ??= await fetchSystemIdentifier(connection);
      const [row] = await connection.query(SERVER_ROLE_QUERY);
      const parsed = row === undefined ? null : parseServerRole(row);
      if (parsed === null) return null;
      // Keep the highest timeline seen on this connection. A running server only moves to newer timelines, but a
      // replica that is not streaming may report an older one.
      this.#timeline = Math.max(this.#timeline, parsed.timeline);
      const { role, nextXid } = parsed;
      return { role, nextXid, timeline: this.#timeline, systemIdentifier: this.#systemIdentifier };
    } finally {
      clearTimeout(timer);
    }
  }

  /**
   * Destroys the connection to a server that did not respond in time. `#connection` is cleared first, so that `onLost`
   * does not immediately poll the hung server again.
   */
  #onTimeout(connection: BackendConnection): void {
    if (this.#connection === connection) this.#connection = null;
    connection.destroy(new Error('the server did not answer in time'));
  }

  async #open(): Promise<BackendConnection> {
    const connection = await connectAsRouterRole(this.address, this.#options, { member: this.id });
    if (this.#ended) {
      connection.end();
      throw new Error('the watch has ended');
    }
    connection.checkOut(this);
    // Another server may have taken over the address.
    this.#systemIdentifier = null;
    this.#timeline = 0;
    return connection;
  }

  // ---- Connection events

  onAsyncMessage(_connection: BackendConnection, type: number): void {
    if (type === BackendMessageType.parameterStatus) void this.poll();
  }

  onLost(connection: BackendConnection): void {
    if (this.#connection !== connection) return;
    this.#connection = null;
    void this.poll();
  }

  onResponse(): void {
    // Responses to internal queries go to their callers.
  }

  onChunkEnd(): void {
    // There is no output to flush.
  }

  onDrain(): void {
    // There is no output to flush.
  }
}

/**
 * Returns the server's system identifier, or null if the router's database role lacks the privilege to read it. Without
 * the identifier, the router cannot detect a server that belongs to another cluster.
 */
async function fetchSystemIdentifier(connection: BackendConnection): Promise<string | null> {
  try {
    return (await connection.query(SYSTEM_IDENTIFIER_QUERY))[0]?.[0] ?? null;
  } catch (error) {
    if (connection.isLost) throw error;
    return null;
  }
}
