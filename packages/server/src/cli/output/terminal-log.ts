// Connects the structured log to the command's terminal.

import { RepeatedEventCounter, type UnsavedEvent } from '@understudy/core/cluster';
import { Logger, type LogOptions } from '../../log/log.ts';
import type { Terminal } from '../context/terminal.ts';
import { formatEventLine, formatRepeatedEventLine, isRepeatWorthShowing } from './event-view.ts';

/** Creates a log that writes to stderr. Human-readable output uses local time. */
export function createTerminalLog(terminal: Terminal, options: LogOptions): Logger {
  const isVerbose = options.level === 'debug';
  const view = { colors: terminal.errColors, zoneOffsetMinutes: new Date().getTimezoneOffset(), isVerbose };
  const repeats = new RepeatedEventCounter<UnsavedEvent>();
  return new Logger(options, {
    isTty: terminal.errIsTty,
    write: text => terminal.err(text),
    formatEvent: event => {
      const entry = repeats.add(event);
      return isVerbose
        ? formatEventLine(event, view)
        : isRepeatWorthShowing(entry.count)
          ? formatRepeatedEventLine(entry, view)
          : null;
    },
  });
}
