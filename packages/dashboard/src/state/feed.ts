// Keeps the dashboard's state up to date by polling the status and reading the event stream.

import { batch } from '@preact/signals';
import { backoffMs, type ClusterEvent } from '@understudy/core/cluster';
import {
  ApiError,
  fetchResourceUsage,
  fetchStatus,
  fetchStatusSamples,
  fetchTermHistory,
  streamEvents,
} from '../api/client.ts';
import { isChangeComplete } from '../model/elections.ts';
import { appendEvents } from '../model/events.ts';
import { appendSample, prependPastSamples } from '../model/samples.ts';
import * as store from './store.ts';

const POLL_MS = 1000;
/** A hidden page polls less often. */
const HIDDEN_PAGE_POLL_MS = 5000;
/**
 * An event usually means that the status has changed, so each event triggers a poll. The poll is delayed by this long,
 * so that a burst of events causes only one request.
 */
const POLL_AFTER_EVENT_MS = 40;
const RECONNECT_MS = { min: 250, max: 4000 } as const;

/** Resource usage changes slowly, and each request costs the servers several queries. */
const RESOURCE_POLL_MS = 15_000;
const RESOURCE_RETRY_MS = 2000;

/** Keeps the state up to date for as long as the page is open. */
export function startLiveUpdates(): void {
  const poller = new StatusPoller();
  void poller.run();
  void streamEventsWithReconnect(incoming => {
    store.clusterEvents.value = appendEvents(store.clusterEvents.value, incoming);
    poller.pollSoon();
  });
  void loadPastSamples();
  void pollResourceUsage();
  document.addEventListener('visibilitychange', () => poller.pollSoon());
}

/** Polls the status at regular intervals, one request at a time. `pollSoon` brings the next poll forward. */
class StatusPoller {
  #wake: (() => void) | null = null;
  #pollRequested = false;

  pollSoon(): void {
    this.#pollRequested = true;
    this.#wake?.();
  }

  async run(): Promise<never> {
    for (;;) {
      await refreshStatus();
      if (!this.#pollRequested) await this.#sleep(document.hidden ? HIDDEN_PAGE_POLL_MS : POLL_MS);
      if (this.#pollRequested) await sleep(POLL_AFTER_EVENT_MS);
      this.#pollRequested = false;
    }
  }

  #sleep(ms: number): Promise<void> {
    return new Promise(resolve => {
      const timer = setTimeout(resolve, ms);
      this.#wake = () => {
        clearTimeout(timer);
        resolve();
      };
    });
  }
}

/** True while the API refuses to show the status without the right token. */
let isWaitingForToken = false;

async function refreshStatus(): Promise<void> {
  const requestedAtMs = Date.now();
  try {
    const next = await fetchStatus();
    if (isWaitingForToken) void loadPastSamples();
    isWaitingForToken = false;
    batch(() => {
      store.clusterStatus.value = next;
      store.chartSamples.value = appendSample(store.chartSamples.value, next, (requestedAtMs + Date.now()) / 2);
      if (store.connectionState.value.kind !== 'live') store.connectionState.value = { kind: 'live' };
    });
    await refreshHistory(next.term);
  } catch (error) {
    markDisconnected(error);
    if (!(error instanceof ApiError && error.code === 'bad-token')) return;
    isWaitingForToken = true;
    if (store.apiToken.value === null) store.askForToken('This cluster is only shown with its token.');
  }
}

function markDisconnected(error: unknown): void {
  const previous = store.connectionState.value;
  const reason = error instanceof ApiError ? error.message : String(error);
  store.connectionState.value = {
    kind: 'lost',
    sinceMs: previous.kind === 'lost' ? previous.sinceMs : Date.now(),
    reason,
  };
}

/**
 * Fetches the history of terms if it lacks the end of the current term's election. The status poller calls this, so a
 * failed request is repeated, and responses cannot overtake each other.
 */
async function refreshHistory(term: number): Promise<void> {
  const newest = store.termHistory.value?.at(-1);
  if (newest?.term === term && isChangeComplete(newest)) return;
  const response = await fetchTermHistory().catch(() => null);
  if (response) store.termHistory.value = response.terms;
}

/** Fills the charts with samples from before the page was opened. If the request fails, the charts start empty. */
async function loadPastSamples(): Promise<void> {
  const response = await fetchStatusSamples().catch(() => null);
  if (response) store.chartSamples.value = prependPastSamples(store.chartSamples.value, response.samples);
}

async function pollResourceUsage(): Promise<never> {
  for (;;) {
    const previous = store.resourceUsage.value;
    if (previous === null || !document.hidden)
      store.resourceUsage.value = await fetchResourceUsage().catch(() => previous);
    await sleep(store.resourceUsage.value === null ? RESOURCE_RETRY_MS : RESOURCE_POLL_MS);
  }
}

async function streamEventsWithReconnect(onEvents: (events: readonly ClusterEvent[]) => void): Promise<never> {
  let retries = 0;
  const handleEvents = (incoming: readonly ClusterEvent[]): void => {
    retries = 0;
    onEvents(incoming);
  };
  let stream = new AbortController();
  // The events have the names of tables and roles only with the token, so they are fetched again when it changes.
  store.apiToken.subscribe(() => {
    stream.abort();
    store.clusterEvents.value = [];
    retries = 0;
  });
  for (;;) {
    stream = new AbortController();
    // Errors are ignored here, because the status poller already reports a lost connection. This loop only has to
    // reconnect.
    await streamEvents(store.clusterEvents.value.at(-1)?.id ?? null, stream.signal, handleEvents).catch(() => null);
    await sleep(backoffMs(retries++, RECONNECT_MS.min, RECONNECT_MS.max));
  }
}

export function sleep(ms: number): Promise<void> {
  return new Promise(resolve => {
    setTimeout(resolve, ms);
  });
}
