// The log of cluster events behind `understudy events` and the API's event stream.

import { appendFileSync, readFileSync, renameSync, statSync } from 'node:fs';
import {
  type ClusterEvent,
  type ClusterState,
  deriveStateChangeEvents,
  type UnsavedEvent,
} from '@understudy/core/cluster';
import { notifyListeners } from '../store/listeners.ts';

/** The number of events kept in memory for `understudy events` and for clients that resume a stream. */
const MAX_EVENTS_IN_MEMORY = 2000;
/** The file is rotated at this size. One old file is kept. */
const FILE_LIMIT_BYTES = 8 * 1024 * 1024;

/** Numbers the cluster's events, keeps them in a bounded buffer and in a file, and notifies subscribers. */
export class EventLog {
  readonly #path: string;
  readonly #broadcast: (event: UnsavedEvent) => void;
  readonly #listeners = new Set<(event: ClusterEvent) => void>();
  readonly #recentEvents: ClusterEvent[];
  #nextId: number;
  /** True if the file may end in a partial line, after a crash or a full disk. */
  #endsMidLine: boolean;

  /** `broadcast` receives every local event, to forward it to the logs of other machines. */
  constructor(path: string, broadcast: (event: UnsavedEvent) => void = () => undefined) {
    this.#broadcast = broadcast;
    const text = readOrEmpty(path);
    this.#path = path;
    this.#endsMidLine = text !== '' && !text.endsWith('\n');
    this.#recentEvents = [...parseEvents(readOrEmpty(rotatedPath(path))), ...parseEvents(text)].slice(
      -MAX_EVENTS_IN_MEMORY,
    );
    this.#nextId = (this.#recentEvents.at(-1)?.id ?? 0) + 1;
  }

  append(unsavedEvent: UnsavedEvent): ClusterEvent {
    this.#broadcast(unsavedEvent);
    return this.appendWithoutBroadcast(unsavedEvent);
  }

  /** Appends an event to this machine's log only. Events received from other machines are appended this way. */
  appendWithoutBroadcast(unsavedEvent: UnsavedEvent): ClusterEvent {
    const event: ClusterEvent = { id: this.#nextId++, ...unsavedEvent };
    this.#recentEvents.push(event);
    if (this.#recentEvents.length > MAX_EVENTS_IN_MEMORY) this.#recentEvents.shift();
    this.#write(event);
    notifyListeners(this.#listeners, listener => listener(event));
    return event;
  }

  /** Appends the events that describe an operator's change of the cluster state. */
  appendStateChange(before: ClusterState, after: ClusterState, reason: string): void {
    for (const event of deriveStateChangeEvents(before, after, { by: null, atMs: Date.now(), reason, inputs: {} }))
      this.append(event);
  }

  /**
   * Returns the events whose ID is greater than `id`, oldest first. If there are more than `limit`, returns the newest
   * ones.
   */
  eventsAfter(id: number, limit: number): readonly ClusterEvent[] {
    const newerEvents = this.#recentEvents.filter(event => event.id > id);
    return newerEvents.slice(Math.max(0, newerEvents.length - limit));
  }

  subscribe(listener: (event: ClusterEvent) => void): () => void {
    this.#listeners.add(listener);
    return () => this.#listeners.delete(listener);
  }

  /**
   * Appends the event to the file. A write error is only printed, because it must not interrupt a failover. The event
   * remains in memory.
   */
  #write(event: ClusterEvent): void {
    try {
      if ((statSync(this.#path, { throwIfNoEntry: false })?.size ?? 0) > FILE_LIMIT_BYTES)
        renameSync(this.#path, rotatedPath(this.#path));
      const line = `${this.#endsMidLine ? '\n' : ''}${JSON.stringify(event)}\n`;
      this.#endsMidLine = true;
      appendFileSync(this.#path, line, { mode: 0o600 });
      this.#endsMidLine = false;
    } catch (error) {
      process.stderr.write(`the event log cannot be written: ${(error as Error).message}\n`);
    }
  }
}

/** The path of the rotated file. */
function rotatedPath(path: string): string {
  return `${path}.1`;
}

/**
 * Returns an empty string if the file cannot be read, because an unreadable log must not prevent the cluster from
 * starting.
 */
function readOrEmpty(path: string): string {
  try {
    return readFileSync(path, 'utf8');
  } catch {
    return '';
  }
}

function parseEvents(text: string): readonly ClusterEvent[] {
  return text
    .split('\n')
    .slice(-MAX_EVENTS_IN_MEMORY - 1)
    .flatMap(line => parseEvent(line) ?? []);
}

/** Returns null for a truncated or invalid line. */
function parseEvent(line: string): ClusterEvent | null {
  try {
    const event = JSON.parse(line) as Partial<ClusterEvent> | null;
    return typeof event?.id === 'number' && typeof event.kind === 'string' ? (event as ClusterEvent) : null;
  } catch {
    return null;
  }
}
