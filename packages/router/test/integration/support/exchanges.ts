// Building blocks for scripted protocol exchanges, which tests run both through the proxy and directly against
// PostgreSQL.

/**
 * One step: the messages to send together, and what ends the response (a number of ReadyForQuery messages, or a message
 * type).
 */
export interface ExchangeStep {
  readonly send: readonly Buffer[];
  readonly until: number | string;
}

/** Exchanges by test title. The proxy must respond to each exactly as PostgreSQL does. */
export type Exchanges = Readonly<Record<string, readonly ExchangeStep[]>>;

export const step = (until: number | string, ...send: readonly Buffer[]): ExchangeStep => ({ send, until });

export function copyData(text: string): Buffer {
  const body = Buffer.from(text);
  const frame = Buffer.alloc(5 + body.length);
  frame[0] = 0x64;
  frame.writeInt32BE(4 + body.length, 1);
  body.copy(frame, 5);
  return frame;
}

export const COPY_DONE: Buffer = Buffer.from([0x63, 0, 0, 0, 4]);
