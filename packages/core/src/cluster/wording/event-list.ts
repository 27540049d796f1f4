// Decides how events are listed for an operator: under which label, which only on request, and which as one line.
//
// An event's `kind` is a stable code for programs, and some kinds are named after the election protocol. Operators see
// a label in PostgreSQL's terms instead.

import { getEventLogLevel } from '../event-levels.ts';
import type { EventKind, UnsavedEvent } from '../events.ts';
import { classifyTrigger } from './primary-change.ts';

const LABELS: Readonly<Partial<Record<EventKind, string>>> = {
  'cluster-resumed': 'cluster-starting',
  'server-fenced': 'server-killed',
  'wal-archived': 'diverged-wal-saved',
  'cohort-changed': 'sync-standbys',
  'intent-refused': 'request-refused',
  'router-held': 'statements-waiting',
  'router-released': 'statements-resumed',
  'backup-proven': 'test-restore-passed',
  'backup-unproven': 'test-restore-failed',
  decision: 'notice',
};

/** Returns the word that stands before the event's message, such as `failover-started`. */
export function getEventLabel({ kind, inputs }: Pick<UnsavedEvent, 'kind' | 'inputs'>): string {
  if (kind === 'term-raised') return `${classifyTrigger(String(inputs['trigger']))}-started`;
  if (kind === 'primary-established') return `${classifyTrigger(String(inputs['trigger']))}-complete`;
  if (kind === 'alarm-cleared') return `alarm-${inputs['ending'] ?? 'cleared'}`;
  return LABELS[kind] ?? kind;
}

/** True for the end of an alarm whose problem may still exist. Such an event must not look like good news. */
export function isUnresolvedAlarmEnding(event: Pick<UnsavedEvent, 'kind' | 'inputs'>): boolean {
  return event.kind === 'alarm-cleared' && getEventLabel(event) !== 'alarm-cleared';
}

/** True for the internal steps, which are listed only with `--verbose` or after a click. */
export function isVerboseEvent({ kind }: Pick<UnsavedEvent, 'kind'>): boolean {
  // The log keeps `router-switched`, because a proxy for external servers has no other event for a failover.
  return getEventLogLevel(kind) === 'debug' || kind === 'router-switched';
}

/** The kinds that a retry loop emits again and again. */
const RETRIED_KINDS: ReadonlySet<EventKind> = new Set([
  'start-failed',
  'action-failed',
  'clone-started',
  'clone-failed',
  'agent-exited',
  'intent-refused',
  'router-warning',
  'backup-failed',
  'backup-unproven',
]);

/** An event, and how often it has occurred without any other news of its member in between. */
export interface RepeatedEvent<Event> {
  /** The first occurrence. */
  readonly event: Event;
  count: number;
  lastAtMs: number;
}

const MAX_OPEN_REPEATS = 100;

/**
 * Recognizes repeated failures in a sequence of events. Failures count as repeats even if they alternate, but not
 * across another event of the same member, so a failure that returns after a success is listed again.
 */
export class RepeatedEventCounter<Event extends UnsavedEvent> {
  #open: RepeatedEvent<Event>[] = [];

  /** Returns the entry that the event belongs to. Its `count` is 1 unless the event is a repeat. */
  add(event: Event): RepeatedEvent<Event> {
    const { kind, member, message, atMs } = event;
    const entry = this.#open.find(
      ({ event: first }) => first.kind === kind && first.member === member && first.message === message,
    ) ?? { event, count: 0, lastAtMs: atMs };
    entry.count += 1;
    entry.lastAtMs = atMs;
    if (!RETRIED_KINDS.has(kind))
      this.#open = this.#open.filter(open => open.event.member !== member && kind !== 'cluster-resumed');
    else if (entry.count === 1) this.#open = [...this.#open, entry].slice(-MAX_OPEN_REPEATS);
    return entry;
  }
}

/** Returns the list that an operator sees by default, oldest first: no internal steps, and each repeat only once. */
export function summarizeEvents<Event extends UnsavedEvent>(events: readonly Event[]): readonly RepeatedEvent<Event>[] {
  const counter = new RepeatedEventCounter<Event>();
  return [...new Set(events.filter(event => !isVerboseEvent(event)).map(event => counter.add(event)))];
}
