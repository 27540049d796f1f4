// Watches the topology of an Understudy cluster through the cluster's HTTP API.

import { parseLsn } from '@understudy/core/cluster';
import { type Address, TOPOLOGY_BEFORE_DISCOVERY, type Topology } from '@understudy/core/routing';
import type { TopologySource } from '@understudy/router';
import { type ApiTransport, getJson } from './http.ts';

/** The API responds when the topology changes, or after this long. */
const LONG_POLL_MS = 10_000;
const RESPONSE_TIMEOUT_MS = 15_000;
const RETRY_MS = 200;
/**
 * How long `start` waits for the first response. After that time, `start` resolves anyway, and statements wait until
 * the topology is known.
 */
const FIRST_RESPONSE_TIMEOUT_MS = 2_000;

/** A topology source that long-polls `GET /topology`, and moves on to the next API address after a failure. */
export class ApiTopologySource implements TopologySource {
  readonly #apis: readonly Address[];
  readonly #transport: ApiTransport;
  readonly #listeners: Set<(topology: Topology) => void> = new Set();
  readonly #abort: AbortController = new AbortController();
  #topology: Topology = TOPOLOGY_BEFORE_DISCOVERY;
  #version = '';
  #apiIndex = 0;

  constructor(apis: readonly Address[], transport: ApiTransport) {
    this.#apis = apis;
    this.#transport = transport;
  }

  current(): Topology {
    return this.#topology;
  }

  subscribe(listener: (topology: Topology) => void): () => void {
    this.#listeners.add(listener);
    return () => this.#listeners.delete(listener);
  }

  start(): Promise<void> {
    return new Promise(resolve => {
      const timer = setTimeout(resolve, FIRST_RESPONSE_TIMEOUT_MS);
      void this.#pollLoop(() => {
        clearTimeout(timer);
        resolve();
      });
    });
  }

  stop(): void {
    this.#abort.abort();
    this.#listeners.clear();
  }

  async #pollLoop(onResponse: () => void): Promise<void> {
    const { signal } = this.#abort;
    while (!signal.aborted) {
      try {
        await this.#poll();
        onResponse();
      } catch {
        this.#apiIndex = (this.#apiIndex + 1) % this.#apis.length;
        await new Promise(resolve => setTimeout(resolve, RETRY_MS).unref());
      }
    }
  }

  async #poll(): Promise<void> {
    const query = this.#version === '' ? '' : `?after=${encodeURIComponent(this.#version)}&wait=${LONG_POLL_MS}`;
    const api = this.#apis[this.#apiIndex] as Address;
    const response = (await getJson(
      api,
      `/topology${query}`,
      RESPONSE_TIMEOUT_MS,
      this.#transport,
      this.#abort.signal,
    )) as TopologyResponse;
    if (response.version === this.#version) return;
    this.#version = response.version;
    this.#topology = parseTopology(response.topology);
    for (const listener of this.#listeners) listener(this.#topology);
  }
}

interface TopologyResponse {
  readonly version: string;
  readonly topology: unknown;
}

/** Converts the JSON form, in which LSNs are in PostgreSQL's text format. */
function parseTopology(json: unknown): Topology {
  const topology = json as Omit<Topology, 'history'> & {
    readonly history: readonly { timeline: number; endLsn: string }[];
  };
  return {
    ...topology,
    history: topology.history.map(({ timeline, endLsn }) => ({ timeline, endLsn: parseLsn(endLsn) })),
  };
}
