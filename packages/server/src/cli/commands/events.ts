// `understudy events`: prints the cluster's recent events. With --follow, keeps printing new events as they arrive.

import {
  type ClusterEvent,
  EXIT_CODES,
  type ExitCode,
  getEventLabel,
  isVerboseEvent,
  type RepeatedEvent,
  RepeatedEventCounter,
  summarizeEvents,
  UnderstudyError,
} from '@understudy/core/cluster';
import { sleep } from '@understudy/os';
import type { ApiClient } from '../client/api-client.ts';
import { connectToApi } from '../client/target.ts';
import type { CommandContext, CommonCliOptions } from '../context/command-context.ts';
import { type Terminal } from '../context/terminal.ts';
import {
  formatEventJson,
  formatRepeatedEventLine,
  isRepeatWorthShowing,
  toLocalIsoTime,
} from '../output/event-view.ts';

export interface EventsOptions extends CommonCliOptions {
  readonly follow?: boolean;
  readonly limit: number;
  readonly verbose?: boolean;
}

/** `--follow` gives up when the API has been unreachable for this long. */
const RECONNECT_TIMEOUT_MS = 60_000;
const RETRY_MS = 1000;
/** All events that the API keeps. `--limit` counts lines, and a line can stand for many events. */
const ALL_EVENTS = 2000;

export async function run(context: CommandContext, options: EventsOptions): Promise<ExitCode> {
  const client = await connectToApi(context, options, 'events');
  const { terminal } = context;
  const showsEverything = options.json || options.verbose;
  const events = await client.events(0, showsEverything ? options.limit : ALL_EVENTS);
  const printLine = options.json
    ? ({ event }: RepeatedEvent<ClusterEvent>) => terminal.out(`${formatEventJson(event)}\n`)
    : createLinePrinter(terminal, options.verbose ?? false);
  const once = (event: ClusterEvent): RepeatedEvent<ClusterEvent> => ({ event, count: 1, lastAtMs: event.atMs });
  const entries = showsEverything ? events.map(once) : summarizeEvents(events);
  const omitted = entries.slice(0, -options.limit);
  if (omitted.length > 0) {
    // Many events follow a failover, and they must not hide its cause.
    const start = entries.findLast(({ event }) => getEventLabel(event) === 'failover-started');
    const isStartOmitted = start !== undefined && omitted.includes(start);
    if (isStartOmitted) printLine(start);
    const count = omitted.length - (isStartOmitted ? 1 : 0);
    const note = `(${count} earlier event${count === 1 ? ' is' : 's are'} not shown. A higher --limit shows more.)`;
    if (count > 0) terminal.out(`${terminal.outColors.dim(note)}\n`);
  }
  for (const entry of entries.slice(omitted.length)) printLine(entry);
  const repeats = new RepeatedEventCounter<ClusterEvent>();
  const printLive = (event: ClusterEvent): void => {
    if (showsEverything) return printLine(once(event));
    const entry = isVerboseEvent(event) ? null : repeats.add(event);
    if (entry && isRepeatWorthShowing(entry.count)) printLine(entry);
  };
  if (options.follow) await follow(client, context, events.at(-1)?.id ?? 0, printLive);
  return EXIT_CODES.ok;
}

/** Returns a function that prints an event, after its date if that is not today's or the previous event's. */
function createLinePrinter(terminal: Terminal, isVerbose: boolean): (entry: RepeatedEvent<ClusterEvent>) => void {
  const view = { colors: terminal.outColors, zoneOffsetMinutes: new Date().getTimezoneOffset(), isVerbose };
  const toDate = (atMs: number): string => toLocalIsoTime(atMs, view.zoneOffsetMinutes).slice(0, 10);
  let lastDate = toDate(Date.now());
  return entry => {
    const date = toDate(entry.event.atMs);
    if (date !== lastDate) terminal.out(`${view.colors.bold(date)}\n`);
    lastDate = date;
    terminal.out(`${formatRepeatedEventLine(entry, view)}\n`);
  };
}

/**
 * Prints events as they arrive. If the connection breaks, reconnects and resumes after the last printed event. Throws
 * `api-unreachable` if the API stays unreachable.
 */
async function follow(
  client: ApiClient,
  context: CommandContext,
  afterId: number,
  print: (event: ClusterEvent) => void,
): Promise<void> {
  const interruptSignal = context.trapInterrupts();
  let lastId = afterId;
  let disconnectedAtMs: number | null = null;
  while (!interruptSignal.aborted) {
    try {
      for await (const event of client.eventStream(lastId, interruptSignal)) {
        disconnectedAtMs = null;
        if (event === null) continue;
        lastId = event.id;
        print(event);
      }
    } catch (error) {
      if (interruptSignal.aborted) return;
      if (error instanceof UnderstudyError && error.code !== 'api-unreachable') throw error;
      if (disconnectedAtMs === null) context.terminal.err('connection lost, trying again\n');
      disconnectedAtMs ??= performance.now();
      if (performance.now() - disconnectedAtMs > RECONNECT_TIMEOUT_MS) throw error;
    }
    await sleep(RETRY_MS, interruptSignal);
  }
}
