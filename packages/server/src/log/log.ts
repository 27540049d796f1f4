// The logger of Understudy's processes. It writes plain lines or JSON, and redacts secrets.

import { getEventLogLevel, LOG_LEVELS, type LogLevel, type UnsavedEvent } from '@understudy/core/cluster';
import { createRedactingReplacer, redactSecrets } from './redact.ts';

/**
 * `pretty` is human-readable, `json` is one object per line, and `auto` is `pretty` on a terminal and `json` otherwise.
 */
export type LogFormat = 'auto' | 'pretty' | 'json';

export interface LogOptions {
  readonly level: LogLevel;
  readonly format: LogFormat;
  /** Name of the process, such as `supervisor`, `member n1` or `proxy p1`. */
  readonly name: string;
}

/** The destination of log lines. */
export interface LogSink {
  readonly isTty: boolean;
  readonly write: (text: string) => void;
  /** Formats an event for the `pretty` format, in the same way as `understudy events`. */
  readonly formatEvent: (event: UnsavedEvent) => string | null;
}

/**
 * Logs a process's messages and the cluster's events. The logger uses no logging library, to keep startup fast. Lines
 * are not queued: each line is passed to the sink before the call returns.
 */
export class Logger {
  readonly #options: LogOptions;
  readonly #sink: LogSink;
  readonly #isJson: boolean;

  constructor(options: LogOptions, sink: LogSink) {
    this.#options = options;
    this.#sink = sink;
    this.#isJson = options.format === 'json' || (options.format === 'auto' && !sink.isTty);
  }

  info(message: string): void {
    this.#log('info', message);
  }

  warn(message: string): void {
    this.#log('warn', message);
  }

  event(event: UnsavedEvent): void {
    const level = getEventLogLevel(event.kind);
    if (!this.#isEnabled(level)) return;
    if (!this.#isJson) {
      const line = this.#sink.formatEvent(event);
      if (line !== null) this.#sink.write(`${redactSecrets(line)}\n`);
      return;
    }
    const { atMs, kind, member, term, message, inputs } = event;
    this.#writeJson(atMs, level, { kind, member, term, message, inputs });
  }

  #log(level: LogLevel, message: string): void {
    if (!this.#isEnabled(level)) return;
    if (this.#isJson) this.#writeJson(Date.now(), level, { message });
    else this.#sink.write(`${redactSecrets(message)}\n`);
  }

  #isEnabled(level: LogLevel): boolean {
    return LOG_LEVELS.indexOf(level) >= LOG_LEVELS.indexOf(this.#options.level);
  }

  /** Redacts each string separately, so that the line stays valid JSON. */
  #writeJson(atMs: number, level: LogLevel, fields: Readonly<Record<string, unknown>>): void {
    const record = { time: new Date(atMs).toISOString(), level, name: this.#options.name, ...fields };
    this.#sink.write(`${JSON.stringify(record, createRedactingReplacer())}\n`);
  }
}
