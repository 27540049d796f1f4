// `understudy events`: prints the cluster's recent events. With --follow, keeps printing new events as they arrive.

import { type ClusterEvent, EXIT_CODES, type ExitCode, UnderstudyError } from '@understudy/core/cluster';
import { sleep } from '../../waiting.ts';
import type { ApiClient } from '../client/api-client.ts';
import { readSseMessages } from '../client/sse.ts';
import { connectToApi } from '../client/target.ts';
import type { CommandContext, CommonCliOptions } from '../context/command-context.ts';
import { formatEventJson, formatEventLine } from '../output/event-view.ts';

export interface EventsOptions extends CommonCliOptions {
  readonly follow?: boolean;
  readonly limit: number;
}

/** `--follow` gives up when the API has been unreachable for this long. */
const RECONNECT_TIMEOUT_MS = 60_000;
const RETRY_MS = 1000;

export async function run(context: CommandContext, options: EventsOptions): Promise<ExitCode> {
  const client = await connectToApi(context, options, 'events');
  const { terminal } = context;
  const timezoneOffsetMinutes = new Date().getTimezoneOffset();
  const print = (event: ClusterEvent): void =>
    terminal.out(
      `${options.json ? formatEventJson(event) : formatEventLine(event, terminal.outColors, timezoneOffsetMinutes)}\n`,
    );
  const events = await client.events(0, options.limit);
  for (const event of events) print(event);
  if (options.follow) await follow(client, context, events.at(-1)?.id ?? 0, print);
  return EXIT_CODES.ok;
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
      for await (const message of readSseMessages(await client.eventStream(lastId, interruptSignal))) {
        disconnectedAtMs = null;
        if (message.event !== 'message') continue;
        const event = JSON.parse(message.data) as ClusterEvent;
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
