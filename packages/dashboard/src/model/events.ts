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
  'router-recovered': 'router',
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
  'start-failed': 'danger',
  'action-failed': 'warning',
  'slot-lost': 'danger',
  'archive-failing': 'danger',
  'archive-refused': 'danger',
  'archive-damaged': 'danger',
  'archive-gap': 'danger',
  'backup-failed': 'warning',
  'backup-unproven': 'danger',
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
  'router-recovered': 'good',
  'server-recovered': 'good',
  'primary-established': 'good',
  'cluster-stopping': 'warning',
};

export function eventSeverity(kind: EventKind): NoticeSeverity {
  return SEVERITY_BY_KIND[kind] ?? 'note';
}

/** The user's filter. Every word of `text` must occur in the event's kind, member or message, ignoring case. */
export interface EventFilter {
  readonly group: EventGroup;
  readonly text: string;
}

/** Returns true if the filter admits the event. `label` is the word that the list shows in place of its kind. */
export function matchesEventFilter(event: ClusterEvent, label: string, { group, text }: EventFilter): boolean {
  if (group !== 'all' && eventGroup(event.kind) !== group) return false;
  const searched = `${label} ${event.kind} ${event.member ?? ''} ${event.message}`.toLowerCase();
  return text
    .toLowerCase()
    .split(/\s+/)
    .every(word => searched.includes(word));
}
