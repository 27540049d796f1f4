// GET /topology, the long-polling endpoint through which in-process routers follow the cluster.

import { formatLsn } from '@understudy/core/cluster';
import type { Topology } from '@understudy/core/routing';
import type { Context, Hono } from 'hono';
import type { ClusterFacade } from './facade.ts';
import type { TopologyAnswer } from './types.ts';

/** How often the topology is polled while a request waits for a change. */
const LOOK_MS = 20;
const WAIT_LIMIT_MS = 30_000;

/** Registers GET /topology. With `after` (a version) and `wait` (milliseconds), the response is delayed until the topology changes. */
export function addTopology(app: Hono, facade: ClusterFacade): void {
  const watch = new TopologyWatch(() => facade.topology());
  app.get('/topology', async c => {
    const after = c.req.query('after');
    const waitMs = Math.min(Number(c.req.query('wait') ?? 0) || 0, WAIT_LIMIT_MS);
    if (after !== undefined && after === watch.look() && waitMs > 0) await watch.change(after, waitMs, c.req.raw.signal);
    return answer(c, watch);
  });
}

function answer(c: Context, watch: TopologyWatch): Response {
  const version = watch.look();
  return c.json({ version, topology: JSON.parse(version) } satisfies TopologyAnswer);
}

/** Detects topology changes for all waiting requests with one timer. The serialized topology serves as its own version. */
class TopologyWatch {
  readonly #topology: () => Topology;
  readonly #waiting: Set<(version: string) => void> = new Set();
  #timer: NodeJS.Timeout | null = null;

  constructor(topology: () => Topology) {
    this.#topology = topology;
  }

  look(): string {
    const { primary, history, ...rest } = this.#topology();
    const shown = primary.kind === 'draining' ? { kind: primary.kind, server: primary.server, drainUntilMs: 0 } : primary;
    return JSON.stringify({
      ...rest,
      primary: shown,
      history: history.map(({ timeline, endLsn }) => ({ timeline, endLsn: formatLsn(endLsn) })),
    });
  }

  /** Resolves when the version changes, the timeout expires, or the client disconnects. */
  change(version: string, limitMs: number, gone: AbortSignal): Promise<void> {
    return new Promise(resolve => {
      const done = (): void => {
        clearTimeout(timer);
        gone.removeEventListener('abort', done);
        this.#waiting.delete(check);
        resolve();
      };
      const check = (now: string): void => {
        if (now !== version) done();
      };
      const timer = setTimeout(done, limitMs);
      gone.addEventListener('abort', done);
      this.#waiting.add(check);
      this.#timer ??= setInterval(() => this.#tell(), LOOK_MS);
    });
  }

  #tell(): void {
    if (this.#waiting.size === 0 && this.#timer !== null) {
      clearInterval(this.#timer);
      this.#timer = null;
      return;
    }
    const now = this.look();
    for (const check of this.#waiting) check(now);
  }
}
