// Stores, classifies and filters the cluster's events for the event list.

import type { ClusterEvent, EventKind, LogLevel } from '@understudy/core/cluster';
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

/** The category of each event kind whose name does not give it. All others belong to `members`. */
const GROUP_BY_KIND: Partial<Record<EventKind, Exclude<EventGroup, 'all'>>> = {
  'term-raised': 'elections',
  promised: 'elections',
  'cohort-changed': 'elections',
  'data-lost': 'elections',
  'work-interrupted': 'router',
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
  if (kind.startsWith('router-')) return 'router';
  return /^(primary|protection)-/.test(kind) ? 'elections' : (GROUP_BY_KIND[kind] ?? 'members');
}

const SEVERITY_BY_LEVEL = { debug: 'note', info: 'note', warn: 'warning', error: 'danger' } as const;

/** The kinds whose severity does not follow from their log level. */
const KINDS_BY_SEVERITY: readonly (readonly [NoticeSeverity, readonly EventKind[]])[] = [
  ['danger', ['server-exited', 'start-failed', 'server-unresponsive', 'server-failing', 'clone-failed']],
  ['warning', ['paused', 'cluster-stopping']],
  ['note', ['test-restore-skipped', 'readers-cancelled', 'sequences-not-advanced']],
  [
    'good',
    [
      'protection-regained',
      'alarm-cleared',
      'intent-done',
      'primary-established',
      'router-released',
      'router-recovered',
      'server-recovered',
    ],
  ],
];

export function eventSeverity(kind: EventKind, level: LogLevel): NoticeSeverity {
  const exception = KINDS_BY_SEVERITY.find(([, kinds]) => kinds.includes(kind));
  return exception?.[0] ?? SEVERITY_BY_LEVEL[level];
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
