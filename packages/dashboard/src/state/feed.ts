// Keeps the dashboard's state up to date by polling the status and following the event stream.

import type { ClusterEvent, EventKind } from '@understudy/core/cluster';
import { batch } from '@preact/signals';
import { ApiError, fetchHistory, fetchLoad, fetchSamples, fetchStatus, readEvents } from '../api/client.ts';
import { withEvents } from '../model/events.ts';
import { withPast, withSample } from '../model/samples.ts';
import * as store from './store.ts';

const POLL_MS = 1000;
/** A hidden page polls less often. */
const POLL_HIDDEN_MS = 5000;
/** An event implies a status change. This delay merges a burst of events into one request. */
const POLL_AFTER_EVENT_MS = 40;
const RECONNECT_MS = { first: 250, most: 4000 } as const;

/** Resource usage changes slowly, and each request costs the servers several queries. */
const LOAD_MS = 15_000;
const LOAD_FIRST_MS = 2000;

/** Events after which the term history has changed. */
const CHANGES_HISTORY: ReadonlySet<EventKind> = new Set(['primary-elected', 'primary-promoted', 'primary-established', 'cluster-created']);

/** Keeps the state up to date for as long as the page is open. */
export function startFeed(): void {
  const poller = new Poller();
  void poller.run();
  void followEvents(news => {
    store.events.value = withEvents(store.events.value, news);
    poller.hurry();
    if (news.some(event => CHANGES_HISTORY.has(event.kind))) void refreshHistory();
  });
  void refreshHistory();
  void fetchPast();
  void followLoad();
  document.addEventListener('visibilitychange', () => poller.hurry());
}

/** Polls the status at regular intervals, one request at a time, and earlier after `pollSoon`. */
class Poller {
  #wake: (() => void) | null = null;
  #hurried = false;

  hurry(): void {
    this.#hurried = true;
    this.#wake?.();
  }

  async run(): Promise<never> {
    for (;;) {
      await refreshStatus();
      if (!this.#hurried) await this.#pause(document.hidden ? POLL_HIDDEN_MS : POLL_MS);
      if (this.#hurried) await pause(POLL_AFTER_EVENT_MS);
      this.#hurried = false;
    }
  }

  #pause(ms: number): Promise<void> {
    return new Promise(resolve => {
      const timer = setTimeout(resolve, ms);
      this.#wake = () => {
        clearTimeout(timer);
        resolve();
      };
    });
  }
}

async function refreshStatus(): Promise<void> {
  const askedAtMs = Date.now();
  try {
    const next = await fetchStatus();
    batch(() => {
      store.status.value = next;
      store.samples.value = withSample(store.samples.value, next, (askedAtMs + Date.now()) / 2);
      if (store.contact.value.kind !== 'live') store.contact.value = { kind: 'live' };
    });
  } catch (error) {
    lose(error);
  }
}

function lose(error: unknown): void {
  const known = store.contact.value;
  const why = error instanceof ApiError ? error.message : String(error);
  store.contact.value = { kind: 'lost', sinceMs: known.kind === 'lost' ? known.sinceMs : Date.now(), why };
}

/** Failures are ignored, because the history only adds elections that are no longer in the event log. */
async function refreshHistory(): Promise<void> {
  const answer = await fetchHistory().catch(() => null);
  if (answer) store.history.value = answer.terms;
}

/** Fills the charts with samples from before the page was opened. On failure they start empty. */
async function fetchPast(): Promise<void> {
  const answer = await fetchSamples().catch(() => null);
  if (answer) store.samples.value = withPast(store.samples.value, answer.samples);
}

async function followLoad(): Promise<never> {
  for (;;) {
    const known = store.load.value;
    if (known === null || !document.hidden) store.load.value = await fetchLoad().catch(() => known);
    await pause(store.load.value === null ? LOAD_FIRST_MS : LOAD_MS);
  }
}

async function followEvents(onEvents: (events: readonly ClusterEvent[]) => void): Promise<never> {
  let waitMs: number = RECONNECT_MS.first;
  const take = (news: readonly ClusterEvent[]): void => {
    waitMs = RECONNECT_MS.first;
    onEvents(news);
  };
  for (;;) {
    // The poller reports a lost connection, so this loop only reconnects.
    await readEvents(store.events.value.at(-1)?.id ?? null, take).catch(() => null);
    await pause(waitMs);
    waitMs = Math.min(waitMs * 2, RECONNECT_MS.most);
  }
}

function pause(ms: number): Promise<void> {
  return new Promise(resolve => {
    setTimeout(resolve, ms);
  });
}
