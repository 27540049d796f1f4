// A minimal parser of server-sent events, for `understudy events --follow`.

/** One message of a stream of server-sent events. */
export interface SseMessage {
  readonly event: string;
  readonly data: string;
}

/**
 * Limits the memory that an incomplete message can use. The API's messages are short lines of JSON and never approach
 * this size.
 */
const MESSAGE_LIMIT_CHARACTERS = 1024 * 1024;

/** Yields messages until the stream ends. Comments and `retry` fields are skipped. */
export async function* readSseMessages(
  stream: ReadableStream<Uint8Array>,
): AsyncGenerator<SseMessage, void, undefined> {
  const decoder = new TextDecoder();
  let buffer = '';
  for await (const chunk of stream) {
    buffer += decoder.decode(chunk, { stream: true });
    const blocks = buffer.split('\n\n');
    buffer = blocks.pop() ?? '';
    if (buffer.length > MESSAGE_LIMIT_CHARACTERS) throw new RangeError('a message of the event stream is too long');
    for (const block of blocks) {
      const message = parseMessage(block);
      if (message) yield message;
    }
  }
}

function parseMessage(block: string): SseMessage | null {
  const fields = new Map<string, string>();
  for (const line of block.split('\n')) {
    const colon = line.indexOf(':');
    if (colon > 0) fields.set(line.slice(0, colon), line.slice(colon + 1).trimStart());
  }
  const data = fields.get('data');
  return data === undefined ? null : { event: fields.get('event') ?? 'message', data };
}
