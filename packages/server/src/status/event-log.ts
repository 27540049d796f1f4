// The log of cluster events behind `understudy events` and the API's event stream.

import {
  type ClusterEvent,
  type ClusterState,
  deriveStateChangeEvents,
  objectShape,
  parseJsonWithShape,
  type UnsavedEvent,
} from '@understudy/core/cluster';
import { nullIfThrows } from '@understudy/os';
import { readFileSync } from '@understudy/os/fs';
import { notifyListeners } from '@understudy/store';
import { type BackgroundWriter, openLogFile, rotatedLogPath } from '../log/background-writer.ts';

/** The number of events kept in memory for `understudy events` and for clients that resume a stream. */
const MAX_EVENTS_IN_MEMORY = 2000;

/** Numbers the cluster's events, keeps them in a bounded buffer and in a file, and notifies subscribers. */
export class EventLog {
  readonly #file: BackgroundWriter;
  readonly #broadcast: (event: UnsavedEvent) => void;
  readonly #listeners = new Set<(event: ClusterEvent) => void>();
  readonly #recentEvents: ClusterEvent[];
  #nextId: number;

  /** `broadcast` receives every local event, to forward it to the logs of other machines. */
  constructor(path: string, broadcast: (event: UnsavedEvent) => void = () => undefined) {
    this.#broadcast = broadcast;
    const text = readOrEmpty(path);
    this.#file = openLogFile(path);
    // A crash or a full disk may have left a partial line.
    if (text !== '' && !text.endsWith('\n')) this.#file.write('\n');
    this.#recentEvents = [...parseEvents(readOrEmpty(rotatedLogPath(path))), ...parseEvents(text)].slice(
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
    this.#file.write(`${JSON.stringify(event)}\n`);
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
}

/**
 * Returns an empty string if the file cannot be read, because an unreadable log must not prevent the cluster from
 * starting.
 */
function readOrEmpty(path: string): string {
  return nullIfThrows(() => readFileSync(path, 'utf8')) ?? '';
}

function parseEvents(text: string): readonly ClusterEvent[] {
  return text
    .split('\n')
    .slice(-MAX_EVENTS_IN_MEMORY - 1)
    .flatMap(line => parseEvent(line) ?? []);
}

const EVENT_SHAPE = objectShape({
  id: 'number',
  atMs: 'number',
  kind: 'string',
  member: { type: ['string', 'null'] },
  term: { type: ['number', 'null'] },
  message: 'string',
  inputs: 'object',
});

/** Returns null for a truncated or invalid line. */
function parseEvent(line: string): ClusterEvent | null {
  return nullIfThrows(() => parseJsonWithShape<ClusterEvent>(line, EVENT_SHAPE));
}
