// Formats cluster events for the terminal and as JSON.

import { type ClusterEvent, EVENT_KINDS, type EventKind, type UnsavedEvent } from '@understudy/core/cluster';
import type { Colors } from '../context/terminal.ts';

const PROBLEM_KINDS: ReadonlySet<EventKind> = new Set([
  'protection-lost',
  'data-lost',
  'alarm',
  'server-exited',
  'server-unresponsive',
  'server-failing',
  'clone-failed',
  'intent-refused',
  'router-warning',
]);
const SUCCESS_KINDS: ReadonlySet<EventKind> = new Set([
  'primary-elected',
  'primary-promoted',
  'primary-established',
  'protection-regained',
  'clone-finished',
  'intent-done',
]);

const KIND_WIDTH = Math.max(...Object.keys(EVENT_KINDS).map(kind => kind.length));

/**
 * Formats an event as one line, without a line break. The time is shown in the local time zone, and `zoneOffsetMinutes`
 * is the value of Date.getTimezoneOffset().
 */
export function formatEventLine(event: UnsavedEvent, colors: Colors, zoneOffsetMinutes: number): string {
  const time = new Date(event.atMs - zoneOffsetMinutes * 60_000).toISOString().slice(11, 23);
  const colorize = PROBLEM_KINDS.has(event.kind)
    ? colors.red
    : SUCCESS_KINDS.has(event.kind)
      ? colors.green
      : (text: string) => text;
  const memberAndTerm = `${(event.member ?? '-').padEnd(3)} ${event.term === null ? ' -' : `t${event.term}`}`.padEnd(7);
  return `${colors.dim(time)}  ${memberAndTerm} ${colorize(event.kind.padEnd(KIND_WIDTH))}  ${event.message}`;
}

/** Formats an event as one line of JSON. */
export function formatEventJson(event: ClusterEvent): string {
  return JSON.stringify(event);
}
