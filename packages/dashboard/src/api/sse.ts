// An incremental parser for server-sent events.

/** One message in a stream of server-sent events (HTML Standard, section 9.2.6). */
export interface SseMessage {
  readonly id: string | null;
  readonly event: string;
  readonly data: string;
}

/**
 * The maximum length of a message in characters. A longer message indicates a bug in the sender and ends the stream.
 */
const MAX_MESSAGE_LENGTH = 1_000_000;

/**
 * Parses an event stream that arrives in chunks of any size. The browser's EventSource is not used, because EventSource
 * cannot start at an earlier event and does not report why a connection failed.
 */
export class SseParser {
  #buffer = '';

  /** Returns the messages that this chunk completes. Throws `RangeError` if a message is too long. */
  push(text: string): readonly SseMessage[] {
    const blocks = (this.#buffer + text).replaceAll('\r\n', '\n').split('\n\n');
    this.#buffer = blocks.pop() ?? '';
    if (this.#buffer.length > MAX_MESSAGE_LENGTH) throw new RangeError('a message of the event stream is too long');
    return blocks.map(parseMessage).filter(message => message !== null);
  }
}

function parseMessage(block: string): SseMessage | null {
  let id: string | null = null;
  let event = 'message';
  const data: string[] = [];
  for (const line of block.split('\n')) {
    const [, field, value = ''] = /^([^:]*)(?:: ?(.*))?$/.exec(line) ?? [];
    if (field === 'id') id = value;
    else if (field === 'event') event = value;
    else if (field === 'data') data.push(value);
  }
  return data.length === 0 ? null : { id, event, data: data.join('\n') };
}
