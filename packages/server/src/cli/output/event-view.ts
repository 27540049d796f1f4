// Formats cluster events for the terminal and as JSON.

import {
  type ClusterEvent,
  type EventKind,
  getEventLabel,
  getEventLogLevel,
  isUnresolvedAlarmEnding,
  type RepeatedEvent,
  type UnsavedEvent,
} from '@understudy/core/cluster';
import type { Colors } from '../context/terminal.ts';

const SUCCESS_KINDS: ReadonlySet<EventKind> = new Set([
  'primary-promoted',
  'primary-established',
  'protection-regained',
  'clone-finished',
  'alarm-cleared',
  'server-recovered',
  'router-recovered',
]);

/** Fits all common labels. */
const LABEL_WIDTH = 20;

export interface EventViewOptions {
  readonly colors: Colors;
  /** The value of Date.getTimezoneOffset(). Times are shown in the local time zone. */
  readonly zoneOffsetMinutes: number;
  /** Shows the event's term and kind, as the JSON has them. */
  readonly isVerbose?: boolean;
}

/** Returns the local time as `2026-12-17T15:04:05.000`. */
export function toLocalIsoTime(atMs: number, zoneOffsetMinutes: number): string {
  return new Date(atMs - zoneOffsetMinutes * 60_000).toISOString().slice(0, -1);
}

/** Formats an event as one line, without a line break. */
export function formatEventLine(
  event: UnsavedEvent,
  { colors, zoneOffsetMinutes, isVerbose }: EventViewOptions,
): string {
  const time = toLocalIsoTime(event.atMs, zoneOffsetMinutes).slice(11);
  const isProblem = ['warn', 'error'].includes(getEventLogLevel(event.kind));
  const isSuccess = SUCCESS_KINDS.has(event.kind) && !isUnresolvedAlarmEnding(event);
  const colorize = isProblem ? colors.red : isSuccess ? colors.green : (text: string) => text;
  const term = isVerbose ? ` ${event.term === null ? '-' : `t${event.term}`}`.padEnd(4) : '';
  const label = isVerbose ? event.kind : getEventLabel(event);
  return `${colors.dim(time)}  ${(event.member ?? '-').padEnd(3)}${term} ${colorize(label.padEnd(LABEL_WIDTH))}  ${event.message}`;
}

/** Formats the first occurrence of an event, followed by the number of occurrences if there were several. */
export function formatRepeatedEventLine(
  { event, count, lastAtMs }: RepeatedEvent<UnsavedEvent>,
  options: EventViewOptions,
): string {
  const lastTime = toLocalIsoTime(lastAtMs, options.zoneOffsetMinutes).slice(0, 19).replace('T', ' ');
  return (
    formatEventLine(event, options) + (count > 1 ? options.colors.dim(` (${count} times, last at ${lastTime})`) : '')
  );
}

/** True for the counts at which a live listing mentions a repeat: 1, 10, 100 and so on. */
export function isRepeatWorthShowing(count: number): boolean {
  return /^10*$/.test(String(count));
}

/** Formats an event as one line of JSON. */
export function formatEventJson(event: ClusterEvent): string {
  return JSON.stringify(event);
}
