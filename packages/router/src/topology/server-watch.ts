// Polls one server of an unmanaged cluster for its role, timeline and system identifier.

import { type Address, addressName, ASK_IDENTITY, ASK_ROLE, readRole, type SelfReport } from '@understudy/core/routing';
import { Backend } from '@understudy/wire';
import type { RouterOptions } from '../options.ts';
import { openAsRouter } from '../servers/router-connection.ts';
import type { ServerConnection, ServerConnectionOwner } from '../servers/server-connection.ts';

/** Polling intervals with and without a known primary. Without one, polling is faster so that a promotion is noticed quickly. */
const SLOW_LOOK_MS = 250;
const SEARCH_LOOK_MS = 50;

export interface WatchHost {
  /** True while there is no primary. */
  readonly searching: boolean;
  /** Called with the result of each poll, or with null if the server is unreachable. */
  onReport(id: string, report: SelfReport | null): void;
}

/** Polls one server on a persistent connection. It also polls immediately when the connection is lost, or when the server reports a parameter change, which it does on promotion (in_hot_standby). */
export class ServerWatch implements ServerConnectionOwner {
  readonly address: Address;
  readonly id: string;
  readonly #options: RouterOptions;
  readonly #host: WatchHost;
  #connection: ServerConnection | null = null;
  #identity: string | null = null;
  #timeline = 0;
  #asking = false;
  /** True if an event that calls for a new poll occurred during the current one. */
  #again = false;
  #timer: NodeJS.Timeout | null = null;
  #ended = false;

  constructor(address: Address, options: RouterOptions, host: WatchHost) {
    this.address = address;
    this.id = addressName(address);
    this.#options = options;
    this.#host = host;
  }

  /** Polls now and schedules the next poll. Resolves when this poll has completed or failed. */
  async look(): Promise<void> {
    if (this.#ended) return;
    if (this.#asking) {
      this.#again = true;
      return;
    }
    if (this.#timer !== null) clearTimeout(this.#timer);
    this.#timer = null;
    this.#asking = true;
    this.#again = false;
    let report = await this.#ask().catch(() => null);
    // A lost connection does not mean that the server is down, so try a new one.
    if (report === null && this.#again) report = await this.#ask().catch(() => null);
    this.#asking = false;
    if (this.#ended) return;
    this.#host.onReport(this.id, report);
    const waitMs = this.#again && report !== null ? 0 : this.#host.searching ? SEARCH_LOOK_MS : SLOW_LOOK_MS;
    this.#timer = setTimeout(() => void this.look(), waitMs).unref();
  }

  end(): void {
    this.#ended = true;
    if (this.#timer !== null) clearTimeout(this.#timer);
    this.#connection?.end();
    this.#connection = null;
  }

  async #ask(): Promise<SelfReport | null> {
    const connection = (this.#connection ??= await this.#open());
    const timer = setTimeout(() => this.#giveUp(connection), this.#options.connectTimeoutMs);
    try {
      this.#identity ??= await identityOf(connection);
      const [row] = await connection.ask(ASK_ROLE);
      const answer = row === undefined ? null : readRole(row);
      if (answer === null) return null;
      // A running server only moves to newer timelines, but a replica that is not streaming may fail to report its current one.
      this.#timeline = Math.max(this.#timeline, answer.timeline);
      return { role: answer.role, timeline: this.#timeline, systemIdentifier: this.#identity };
    } finally {
      clearTimeout(timer);
    }
  }

  /** Clears the connection first, so that its loss does not trigger an immediate retry against a hung server. */
  #giveUp(connection: ServerConnection): void {
    if (this.#connection === connection) this.#connection = null;
    connection.destroy(new Error('the server did not answer in time'));
  }

  async #open(): Promise<ServerConnection> {
    const connection = await openAsRouter(this.address, this.#options, { member: this.id });
    if (this.#ended) {
      connection.end();
      throw new Error('the watch has ended');
    }
    connection.owner = this;
    this.#timeline = 0;
    return connection;
  }

  // ---- Connection events

  onAside(_from: ServerConnection, type: number): void {
    if (type === Backend.parameterStatus) void this.look();
  }

  onLost(from: ServerConnection): void {
    if (this.#connection !== from) return;
    this.#connection = null;
    void this.look();
  }

  onAnswer(): void {
    // Responses to internal queries go to their callers.
  }

  onChunkEnd(): void {
    // There is no output to flush.
  }

  onDrain(): void {
    // There is no output to flush.
  }
}

/** Returns null if the role may not read it. Servers of other clusters then cannot be detected. */
async function identityOf(connection: ServerConnection): Promise<string | null> {
  try {
    return (await connection.ask(ASK_IDENTITY))[0]?.[0] ?? null;
  } catch (error) {
    if (connection.lost) throw error;
    return null;
  }
}
