// The panel with the filterable event log.

import {
  type ClusterEvent,
  getEventLabel,
  getEventLogLevel,
  isUnresolvedAlarmEnding,
  type RepeatedEvent,
  summarizeEvents,
} from '@understudy/core/cluster';
import type { JSX } from 'preact';
import { useState } from 'preact/hooks';
import { EVENT_GROUPS, type EventGroup, eventSeverity, matchesEventFilter } from '../model/events.ts';
import { formatEntryTime, formatZone, formatZonedTime, pluralize } from '../model/format.ts';
import { clusterEvents, eventFilter } from '../state/store.ts';
import { MessageText } from './message-text.tsx';

/** Maximum number of rows. The filter still searches all retained events. */
const MAX_SHOWN = 250;

const GROUP_LABELS: Readonly<Record<EventGroup, string>> = {
  all: 'All',
  elections: 'Failover',
  members: 'Members',
  router: 'Router',
  operator: 'Operator',
};

/** Lists the cluster's events, newest first. */
export function EventsPanel(): JSX.Element {
  const filter = eventFilter.value;
  const [isVerbose, setVerbose] = useState(false);
  const entries = isVerbose
    ? clusterEvents.value.map(event => ({ event, count: 1, lastAtMs: event.atMs }))
    : summarizeEvents(clusterEvents.value);
  const matching = entries.filter(({ event }) => matchesEventFilter(event, getEventLabel(event), filter)).reverse();
  return (
    <section class="panel events" aria-labelledby="events-title">
      <header class="panel-head">
        <h2 id="events-title">Events</h2>
        <span class="aside" role="status">
          {matching.length === entries.length
            ? pluralize(matching.length, 'event')
            : `${matching.length} of ${pluralize(entries.length, 'event')}`}
          {`, times in ${formatZone(Date.now())}`}
        </span>
      </header>
      <div class="filter">
        <input
          type="search"
          aria-label="Filter events"
          placeholder="Filter: n2 promoted, alarm …"
          value={filter.text}
          onInput={event => (eventFilter.value = { ...filter, text: event.currentTarget.value })}
        />
        <div class="segments" role="group" aria-label="Events about">
          {EVENT_GROUPS.map(group => (
            <button
              key={group}
              type="button"
              aria-pressed={group === filter.group}
              onClick={() => (eventFilter.value = { ...filter, group })}
            >
              {GROUP_LABELS[group]}
            </button>
          ))}
        </div>
        <div class="segments">
          <button type="button" aria-pressed={isVerbose} onClick={() => setVerbose(!isVerbose)}>
            Internal steps
          </button>
        </div>
      </div>
      <ol class="event-list" tabIndex={0} aria-label="Events, newest first" onKeyDown={moveFocus}>
        {matching.slice(0, MAX_SHOWN).map(entry => (
          <EventEntry key={entry.event.id} entry={entry} />
        ))}
        {matching.length === 0 && (
          <li class="empty">
            {clusterEvents.value.length === 0 ? 'Nothing has happened yet.' : 'No events match the filter.'}
          </li>
        )}
      </ol>
    </section>
  );
}

/** Lists the newest of the events, as the events panel does by default. */
export function RecentEvents({
  events,
  limit,
}: {
  readonly events: readonly ClusterEvent[];
  readonly limit: number;
}): JSX.Element {
  const entries = summarizeEvents(events).slice(-limit).reverse();
  return (
    <ol class="event-list" tabIndex={0} aria-label="Recent events" onKeyDown={moveFocus}>
      {entries.map(entry => (
        <EventEntry key={entry.event.id} entry={entry} />
      ))}
      {entries.length === 0 && <li class="empty">None.</li>}
    </ol>
  );
}

/** A list of events is one tab stop, and the arrow keys move through its entries. */
function moveFocus(event: KeyboardEvent): void {
  if (event.key !== 'ArrowDown' && event.key !== 'ArrowUp') return;
  const summaries = [...(event.currentTarget as HTMLElement).querySelectorAll<HTMLElement>('summary')];
  summaries[summaries.indexOf(event.target as HTMLElement) + (event.key === 'ArrowDown' ? 1 : -1)]?.focus();
  event.preventDefault();
}

function EventEntry({
  entry: { event, count, lastAtMs },
}: {
  readonly entry: RepeatedEvent<ClusterEvent>;
}): JSX.Element {
  const severity = eventSeverity(event.kind, getEventLogLevel(event.kind));
  const details = Object.entries({ kind: event.kind, term: event.term, ...event.inputs });
  return (
    <li class={`event tone-${isUnresolvedAlarmEnding(event) ? 'warning' : severity}`}>
      <time dateTime={new Date(event.atMs).toISOString()} title={formatZonedTime(event.atMs)}>
        {formatEntryTime(event.atMs, Date.now())}
      </time>
      <span class="kind">{getEventLabel(event)}</span>
      <span class="who">{event.member}</span>
      <span class="message">
        <MessageText text={event.message} />
        {count > 1 && ` (${count} times, last at ${formatEntryTime(lastAtMs, Date.now())})`}
      </span>
      <details>
        <summary tabIndex={-1}>details</summary>
        <code>{details.map(([name, value]) => `${name}=${value}`).join('  ')}</code>
      </details>
    </li>
  );
}
