// Connects the structured log to the command's terminal.

import { Logger, type LogOptions } from '../../log/log.ts';
import type { Terminal } from '../context/terminal.ts';
import { formatEventLine } from './event-view.ts';

/** Creates a log that writes to stderr. Human-readable output uses local time. */
export function createTerminalLog(terminal: Terminal, options: LogOptions): Logger {
  const zoneOffset = new Date().getTimezoneOffset();
  return new Logger(options, {
    isTty: terminal.errIsTty,
    write: text => terminal.err(text),
    formatEvent: event => formatEventLine(event, terminal.errColors, zoneOffset),
  });
}
