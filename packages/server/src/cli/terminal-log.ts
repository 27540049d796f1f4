// Connects the structured log to the command's terminal.

import { Log, type LogOptions } from '../log/log.ts';
import { eventLine } from './event-view.ts';
import type { Terminal } from './terminal.ts';

/** Creates a log that writes to stderr. Human-readable output uses local time. */
export function terminalLog(terminal: Terminal, options: LogOptions): Log {
  const zoneOffset = new Date().getTimezoneOffset();
  return new Log(options, {
    isTty: terminal.errIsTty,
    write: text => terminal.err(text),
    eventLine: event => eventLine(event, terminal.errColors, zoneOffset),
  });
}
