// Streams the cluster's event log as server-sent events for GET /events.

import type { ClusterEvent } from '@understudy/core/cluster';
import { WakeSignal } from '@understudy/os';
import type { ClusterFacade } from './facade.ts';

/** Maximum number of events in one response or stream chunk. */
export const MAX_EVENTS_PER_RESPONSE = 2000;
/** Number of events returned if the request has no `limit`. */
export const DEFAULT_EVENTS_PER_RESPONSE = 100;

export type EventSource = Pick<ClusterFacade, 'eventsAfter' | 'subscribe'>;

export interface EventStreamOptions {
  /** Resume after this event ID. If null, start with the latest `limit` events. */
  readonly afterId: number | null;
  readonly limit: number;
  /** Idle time after which a comment is sent, so that proxies keep the connection open. */
  readonly keepAliveMs: number;
}

/**
 * Returns an endless stream of server-sent events.
 *
 * Nothing is queued per client. Each client has a cursor into the event log, and gets the next events after reading the
 * previous chunk. A client that falls behind the oldest retained event receives a `gap` message and continues with that
 * oldest event.
 */
export function createEventStream(facade: EventSource, options: EventStreamOptions): ReadableStream<Uint8Array> {
  const encoder = new TextEncoder();
  const wakeup = new WakeSignal();
  let closed = false;
  let unsubscribe: (() => void) | null = null;
  let lastId = options.afterId;
  return new ReadableStream<Uint8Array>(
    {
      start(controller) {
        controller.enqueue(encoder.encode('retry: 1000\n\n'));
      },
      async pull(controller) {
        // A stream that is never read, such as the body of a HEAD response, is never cancelled and must not subscribe.
        unsubscribe ??= facade.subscribe(() => wakeup.notify());
        while (!closed) {
          const events = facade.eventsAfter(lastId ?? 0, lastId === null ? options.limit : MAX_EVENTS_PER_RESPONSE);
          const chunk = formatGap(lastId, events[0]) + events.map(formatSseEvent).join('');
          lastId = events.at(-1)?.id ?? lastId ?? 0;
          if (chunk !== '') return controller.enqueue(encoder.encode(chunk));
          if ((await wakeup.wait(options.keepAliveMs)) === 'timeout')
            return controller.enqueue(encoder.encode(': keep-alive\n\n'));
        }
      },
      cancel() {
        unsubscribe?.();
        closed = true;
        wakeup.notify();
      },
    },
    { highWaterMark: 1 },
  );
}

function formatGap(lastId: number | null, next: ClusterEvent | undefined): string {
  const missed = !lastId || !next ? 0 : next.id - lastId - 1;
  return missed > 0 ? `event: gap\ndata: ${JSON.stringify({ missed })}\n\n` : '';
}

/** Formats one event as an SSE message. Serialized JSON has no line breaks, so one data line is enough. */
export function formatSseEvent(event: ClusterEvent): string {
  return `id: ${event.id}\ndata: ${JSON.stringify(event)}\n\n`;
}
