// Finds out to which servers an address leads. An open connection cannot show that a name has moved, or that a load
// balancer has further servers, so a survey opens new connections.

import { performance } from 'node:perf_hooks';
import { type Address, formatAddress, type ReachedServers, type TopologyDiscovery } from '@understudy/core/routing';
import type { BackendConnection } from '../backend/connection.ts';
import { ATTEMPTS_PER_SERVER, fetchServerRun } from '../backend/identity.ts';
import type { RouterOptions } from '../options.ts';
import { connectAsRouterRole } from '../pool/internal-connection.ts';
import { NO_PRIMARY_POLL_INTERVAL_MS, POLL_INTERVAL_MS } from './role-poller.ts';

const SURVEY_INTERVAL_MS = 10_000;
/** The interval for a while after a change, because a service moves its names some seconds after a failover. */
const UNSETTLED_INTERVAL_MS = 1_000;
const UNSETTLED_MS = 60_000;
const MAX_CONNECTIONS_PER_SURVEY = 256;

export interface AddressSurveyorOwner {
  readonly discovery: Pick<TopologyDiscovery, 'listRunsAt' | 'listUnreached'>;
  readonly isPrimaryMissing: boolean;
  /** When the primary last changed or was missing, on the monotonic clock. */
  readonly unsettledAtMs: number;
  /** Takes over a new connection, which has reached the server `run`. */
  onSighting(address: string, run: string, connection: BackendConnection): Promise<void>;
  onSurvey(address: string, reached: ReachedServers): void;
  onSurveyFailed(address: string, error: Error): void;
}

/** Surveys one address at an interval and on request, one survey at a time. */
export class AddressSurveyor {
  readonly #address: Address;
  readonly #key: string;
  readonly #options: RouterOptions;
  readonly #owner: AddressSurveyorOwner;
  readonly #abort = new AbortController();
  /** Null during a survey. */
  #timer: NodeJS.Timeout | null = null;
  #isRequested = false;
  /** True if the last survey has failed, or has not reached every known server. */
  #isIncomplete = false;
  #endedAtMs = 0;

  constructor(address: Address, options: RouterOptions, owner: AddressSurveyorOwner) {
    this.#address = address;
    this.#key = formatAddress(address);
    this.#options = options;
    this.#owner = owner;
  }

  /** Surveys now and schedules the next survey. Resolves when this one has completed or failed. */
  async survey(): Promise<void> {
    this.#timer = null;
    this.#isRequested = this.#isIncomplete = false;
    try {
      const reached = await this.#sample();
      if (!this.#abort.signal.aborted) this.#owner.onSurvey(this.#key, reached);
      this.#isIncomplete = this.#owner.discovery.listRunsAt(this.#key).length > reached.size;
    } catch (error) {
      this.#isIncomplete = true;
      if (!this.#abort.signal.aborted) this.#owner.onSurveyFailed(this.#key, error as Error);
    }
    this.#endedAtMs = performance.now();
    this.#schedule();
  }

  /** Makes the next survey begin soon. */
  request(): void {
    this.#isRequested = true;
    if (this.#timer !== null) this.#schedule();
  }

  end(): void {
    this.#abort.abort();
    if (this.#timer !== null) clearTimeout(this.#timer);
  }

  #schedule(): void {
    if (this.#timer !== null) clearTimeout(this.#timer);
    if (this.#abort.signal.aborted) return;
    const waitMs = Math.max(0, this.#endedAtMs + this.#getIntervalMs() - performance.now());
    this.#timer = setTimeout(() => void this.survey(), waitMs).unref();
  }

  #getIntervalMs(): number {
    const { discovery, isPrimaryMissing, unsettledAtMs } = this.#owner;
    if (discovery.listRunsAt(this.#key).length === 0)
      return isPrimaryMissing ? NO_PRIMARY_POLL_INTERVAL_MS : POLL_INTERVAL_MS;
    if (this.#isRequested) return POLL_INTERVAL_MS;
    return isPrimaryMissing || this.#isIncomplete || performance.now() - unsettledAtMs < UNSETTLED_MS
      ? UNSETTLED_INTERVAL_MS
      : SURVEY_INTERVAL_MS;
  }

  /**
   * Connects until every known server has been reached, or has had enough chances. A new server suggests that there are
   * more, so a few further connections follow it. An address with one known server costs one connection.
   */
  async #sample(): Promise<ReachedServers> {
    const { discovery } = this.#owner;
    const { signal } = this.#abort;
    const reached = new Map<string, string | null>();
    for (let count = 1, wanted = 1; count <= MAX_CONNECTIONS_PER_SURVEY && !signal.aborted; count++) {
      const connection = await connectAsRouterRole(this.#address, this.#options, {
        member: this.#key,
        signal,
        mayBePooler: true,
      });
      const run = await fetchServerRun(connection, this.#options.connectTimeoutMs, signal);
      const isNew = !discovery.listRunsAt(this.#key).includes(run);
      reached.set(run, connection.socket.remoteAddress ?? null);
      await this.#owner.onSighting(this.#key, run, connection);
      if (isNew) wanted = count + 2 * reached.size;
      const unreached = discovery.listUnreached(this.#key, reached).length;
      if (count >= wanted && (unreached === 0 || count >= ATTEMPTS_PER_SERVER * (reached.size + unreached))) break;
    }
    return reached;
  }
}
