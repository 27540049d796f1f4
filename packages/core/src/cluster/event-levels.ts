// Maps cluster events to log levels.

import type { EventKind } from './events.ts';

/** Log levels, from least to most severe. */
export const LOG_LEVELS = ['debug', 'info', 'warn', 'error'] as const;
export type LogLevel = (typeof LOG_LEVELS)[number];

const EVENT_LOG_LEVELS: Readonly<Partial<Record<EventKind, LogLevel>>> = {
  alarm: 'error',
  'data-lost': 'error',
  'slot-lost': 'error',
  'protection-lost': 'error',
  'archive-damaged': 'error',
  'archive-gap': 'error',
  'backup-unproven': 'error',
  'backup-failed': 'warn',
  'test-restore-skipped': 'warn',
  'server-exited': 'warn',
  'server-unresponsive': 'warn',
  'server-failing': 'warn',
  'server-fenced': 'warn',
  'agent-exited': 'warn',
  'clone-failed': 'warn',
  'intent-refused': 'warn',
  'readers-cancelled': 'warn',
  'router-held': 'warn',
  'router-warning': 'warn',
  'start-failed': 'warn',
  'action-failed': 'warn',
  'declarations-differ': 'warn',
  'sequences-not-advanced': 'warn',
  // Internal steps. `understudy events` lists them only with --verbose.
  notified: 'debug',
  promised: 'debug',
  following: 'debug',
  'agent-started': 'debug',
  'primary-elected': 'debug',
  'primary-confirmed': 'debug',
  'intent-done': 'debug',
};

/** Returns the level at which events of this kind are logged. */
export function getEventLogLevel(kind: EventKind): LogLevel {
  return EVENT_LOG_LEVELS[kind] ?? 'info';
}
