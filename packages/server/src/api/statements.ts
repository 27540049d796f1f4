// Streams samples of routed statements as server-sent events for GET /statements.

import type { StatementSample } from '@understudy/core/routing';
import { WakeSignal } from '@understudy/os';
import type { ClusterFacade } from './facade.ts';

/** Maximum number of samples queued for a slow client. The oldest are dropped first. */
const BACKLOG_LIMIT = 20;

/** Returns a stream of statement samples. The router takes samples only while such a stream is open. */
export function createStatementSampleStream(facade: ClusterFacade, keepAliveMs: number): ReadableStream<Uint8Array> {
  const encoder = new TextEncoder();
  const backlog: StatementSample[] = [];
  let unwatch = (): void => {};
  const wakeup = new WakeSignal();
  let closed = false;
  return new ReadableStream<Uint8Array>(
    {
      start(controller) {
        unwatch = facade.watchStatements(sample => {
          backlog.push(sample);
          if (backlog.length > BACKLOG_LIMIT) backlog.shift();
          wakeup.notify();
        });
        controller.enqueue(encoder.encode('retry: 1000\n\n'));
      },
      async pull(controller) {
        // A wakeup may refer to samples that were already sent, so check again.
        while (backlog.length === 0 && !closed) if ((await wakeup.wait(keepAliveMs)) === 'timeout') break;
        if (closed) return;
        const chunk = backlog.splice(0).map(sample => `data: ${JSON.stringify(sample)}\n\n`);
        controller.enqueue(encoder.encode(chunk.length > 0 ? chunk.join('') : ': keep-alive\n\n'));
      },
      cancel() {
        closed = true;
        unwatch();
        wakeup.notify();
      },
    },
    { highWaterMark: 1 },
  );
}
