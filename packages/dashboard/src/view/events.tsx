// The panel with the filterable event log.

import type { ClusterEvent } from '@understudy/core/cluster';
import type { JSX } from 'preact';
import { EVENT_GROUPS, type EventGroup, eventSeverity, filterEvents } from '../model/events.ts';
import { formatTimeOfDay, pluralize } from '../model/format.ts';
import { clusterEvents, eventFilter } from '../state/store.ts';

/** Maximum number of rows. The filter still searches all retained events. */
const MAX_SHOWN = 250;

const GROUP_LABELS: Readonly<Record<EventGroup, string>> = {
  all: 'All',
  elections: 'Elections',
  members: 'Members',
  router: 'Router',
  operator: 'Operator',
};

/** Lists the cluster's events, newest first. */
export function EventsPanel(): JSX.Element {
  const filter = eventFilter.value;
  const matching = filterEvents(clusterEvents.value, filter);
  return (
    <section class="panel events" aria-labelledby="events-title">
      <header class="panel-head">
        <h2 id="events-title">Events</h2>
        <span class="aside" role="status">
          {matching.length === clusterEvents.value.length
            ? pluralize(matching.length, 'event')
            : `${matching.length} of ${pluralize(clusterEvents.value.length, 'event')}`}
        </span>
      </header>
      <div class="filter">
        <input
          type="search"
          aria-label="Filter events"
          placeholder="Filter: n2 promised, term 3 …"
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
      </div>
      <ol class="event-list" tabIndex={0} aria-label="Events, newest first">
        {matching.slice(0, MAX_SHOWN).map(event => (
          <EventEntry key={event.id} event={event} />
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

export function EventEntry({ event }: { readonly event: ClusterEvent }): JSX.Element {
  const inputs = Object.entries(event.inputs);
  return (
    <li class={`event tone-${eventSeverity(event.kind)}`}>
      <time dateTime={new Date(event.atMs).toISOString()}>{formatTimeOfDay(event.atMs, 'milliseconds')}</time>
      <span class="kind">{event.kind}</span>
      <span class="who">
        {event.member}
        {event.term === null ? '' : ` t${event.term}`}
      </span>
      <span class="message">{event.message}</span>
      {inputs.length > 0 && (
        <details>
          <summary>facts</summary>
          <code>{inputs.map(([name, value]) => `${name}=${value}`).join('  ')}</code>
        </details>
      )}
    </li>
  );
}
