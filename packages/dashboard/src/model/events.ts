// Stores, classifies and filters the cluster's events for the event list.

import type { ClusterEvent, EventKind } from '@understudy/core/cluster';
import type { NoticeSeverity } from './notices.ts';

/** Maximum number of events that the page keeps. */
export const MAX_EVENTS = 1000;

/** Appends the incoming events, skipping IDs that were already seen. Only the newest `MAX_EVENTS` events are kept. */
export function appendEvents(
  events: readonly ClusterEvent[],
  incoming: readonly ClusterEvent[],
): readonly ClusterEvent[] {
  const lastId = events.at(-1)?.id ?? -1;
  const newEvents = incoming.filter(event => event.id > lastId);
  return newEvents.length === 0 ? events : [...events, ...newEvents].slice(-MAX_EVENTS);
}

/** The categories by which the event list can be filtered. */
export const EVENT_GROUPS = ['all', 'elections', 'members', 'router', 'operator'] as const;
export type EventGroup = (typeof EVENT_GROUPS)[number];

/** The category of each event kind. Unlisted kinds belong to `members`. */
const GROUP_BY_KIND: Partial<Record<EventKind, Exclude<EventGroup, 'all'>>> = {
  'term-raised': 'elections',
  promised: 'elections',
  'primary-elected': 'elections',
  'primary-promoted': 'elections',
  'primary-established': 'elections',
  'primary-confirmed': 'elections',
  'cohort-changed': 'elections',
  'protection-lost': 'elections',
  'protection-regained': 'elections',
  'data-lost': 'elections',
  'router-switched': 'router',
  'router-held': 'router',
  'router-released': 'router',
  'work-interrupted': 'router',
  'router-warning': 'router',
  'cluster-created': 'operator',
  'cluster-resumed': 'operator',
  'cluster-stopping': 'operator',
  'switchover-requested': 'operator',
  'failover-requested': 'operator',
  'restart-requested': 'operator',
  'intent-refused': 'operator',
  'intent-done': 'operator',
  paused: 'operator',
  resumed: 'operator',
};

function eventGroup(kind: EventKind): Exclude<EventGroup, 'all'> {
  return GROUP_BY_KIND[kind] ?? 'members';
}

const SEVERITY_BY_KIND: Partial<Record<EventKind, NoticeSeverity>> = {
  'server-exited': 'danger',
  'server-unresponsive': 'danger',
  'server-failing': 'danger',
  'server-fenced': 'warning',
  'agent-exited': 'warning',
  'clone-failed': 'danger',
  'protection-lost': 'danger',
  'protection-regained': 'good',
  'data-lost': 'danger',
  alarm: 'danger',
  'alarm-cleared': 'good',
  'intent-refused': 'warning',
  'intent-done': 'good',
  paused: 'warning',
  'router-held': 'warning',
  'router-warning': 'warning',
  'router-released': 'good',
  'primary-established': 'good',
  'cluster-stopping': 'warning',
};

export function eventSeverity(kind: EventKind): NoticeSeverity {
  return SEVERITY_BY_KIND[kind] ?? 'note';
}

/** The user's filter. Every word of `text` must occur in the event's kind, member, term or message, ignoring case. */
export interface EventFilter {
  readonly group: EventGroup;
  readonly text: string;
}

/** Returns the matching events, newest first. */
export function filterEvents(events: readonly ClusterEvent[], filter: EventFilter): readonly ClusterEvent[] {
  const words = filter.text.toLowerCase().split(/\s+/).filter(Boolean);
  return events.filter(event => matchesGroupAndWords(event, filter.group, words)).reverse();
}

function matchesGroupAndWords(event: ClusterEvent, group: EventGroup, words: readonly string[]): boolean {
  if (group !== 'all' && eventGroup(event.kind) !== group) return false;
  const text =
    `${event.kind} ${event.member ?? ''} ${event.term === null ? '' : `term ${event.term}`} ${event.message}`.toLowerCase();
  return words.every(word => text.includes(word));
}
