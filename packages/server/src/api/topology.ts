// GET /topology, a long-polling endpoint that returns the current primary and replicas. Its clients are routers
// embedded in applications.

import { formatLsn } from '@understudy/core/cluster';
import type { Topology } from '@understudy/core/routing';
import type { Context, Hono } from 'hono';
import type { ClusterFacade } from './facade.ts';
import type { TopologyResponse } from './types.ts';

/** How often the topology is polled while a request waits for a change. */
const POLL_INTERVAL_MS = 20;
const MAX_WAIT_MS = 30_000;

/**
 * Registers GET /topology. A request may pass `after` (the version that the client has) and `wait` (in milliseconds).
 * The response is then delayed until the topology differs from that version, or the wait is over.
 */
export function addTopologyRoute(app: Hono, facade: ClusterFacade): void {
  const poller = new TopologyPoller(() => facade.topology());
  app.get('/topology', async c => {
    const after = c.req.query('after');
    const waitMs = Math.min(Number(c.req.query('wait') ?? 0) || 0, MAX_WAIT_MS);
    if (after !== undefined && after === poller.currentVersion() && waitMs > 0)
      await poller.waitForChange(after, waitMs, c.req.raw.signal);
    return respond(c, poller);
  });
}

function respond(c: Context, poller: TopologyPoller): Response {
  const version = poller.currentVersion();
  return c.json({ version, topology: JSON.parse(version) } satisfies TopologyResponse);
}

/**
 * Detects topology changes for all waiting requests with one timer. The serialized topology serves as its own version.
 */
class TopologyPoller {
  readonly #getTopology: () => Topology;
  readonly #waiters: Set<(version: string) => void> = new Set();
  #timer: NodeJS.Timeout | null = null;

  constructor(topology: () => Topology) {
    this.#getTopology = topology;
  }

  currentVersion(): string {
    const { primary, history, ...rest } = this.#getTopology();
    const serializablePrimary =
      primary.kind === 'draining' ? { kind: primary.kind, server: primary.server, drainUntilMs: 0 } : primary;
    return JSON.stringify({
      ...rest,
      primary: serializablePrimary,
      history: history.map(({ timeline, endLsn }) => ({ timeline, endLsn: formatLsn(endLsn) })),
    });
  }

  /** Resolves when the version changes, the timeout expires, or the client disconnects. */
  waitForChange(version: string, timeoutMs: number, signal: AbortSignal): Promise<void> {
    return new Promise(resolve => {
      const done = (): void => {
        clearTimeout(timer);
        signal.removeEventListener('abort', done);
        this.#waiters.delete(check);
        resolve();
      };
      const check = (current: string): void => {
        if (current !== version) done();
      };
      const timer = setTimeout(done, timeoutMs);
      signal.addEventListener('abort', done);
      this.#waiters.add(check);
      this.#timer ??= setInterval(() => this.#notifyWaiters(), POLL_INTERVAL_MS);
    });
  }

  #notifyWaiters(): void {
    if (this.#waiters.size === 0 && this.#timer !== null) {
      clearInterval(this.#timer);
      this.#timer = null;
      return;
    }
    const current = this.currentVersion();
    for (const check of this.#waiters) check(current);
  }
}
