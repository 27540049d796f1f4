// Matches a backend's responses to the messages that were sent to that backend. The router mixes its own ("internal")
// messages with the client's, so it must track which message each response belongs to.

import { BackendMessageType, type ErrorFields, FrontendMessageType, ProtocolError } from '@understudy/wire';

/**
 * The kind of message that a response belongs to.
 *
 * - `synthetic`: a response that the router generates itself and delivers in the right order, without contacting the
 *   server.
 * - `copy-end`: CopyDone or CopyFail. It has no response, and only separates the messages sent before it from those
 *   sent after it.
 */
export type ResponseKind =
  | 'synthetic'
  | 'copy-end'
  | 'parse'
  | 'bind'
  | 'close'
  | 'describe'
  | 'execute'
  | 'sync'
  | 'query'
  | 'function';

/** By message type. Flush and CopyData have no response. */
export const RESPONSE_KINDS: Readonly<Record<number, ResponseKind>> = {
  [FrontendMessageType.parse]: 'parse',
  [FrontendMessageType.bind]: 'bind',
  [FrontendMessageType.close]: 'close',
  [FrontendMessageType.describe]: 'describe',
  [FrontendMessageType.execute]: 'execute',
  [FrontendMessageType.sync]: 'sync',
  [FrontendMessageType.query]: 'query',
  [FrontendMessageType.functionCall]: 'function',
  [FrontendMessageType.copyDone]: 'copy-end',
  [FrontendMessageType.copyFail]: 'copy-end',
};

/** Says what happens to the responses of one `BackendConnection.exchange`. */
export interface ResponseHandler {
  /** True for an internal message, whose response is not forwarded to the client. */
  readonly isInternal?: true;
  /**
   * True for internal messages that nobody has to wait for, so that the connection counts as idle and may change its
   * owner. They must end with a Sync or a Query, and their ReadyForQuery does not change the connection's status.
   */
  readonly isBackground?: true;
  /**
   * True if this internal message was sent directly after a client message. Notices that arrive before the internal
   * message's response then still belong to the client's message.
   */
  readonly followsClientMessage?: boolean;
  /**
   * Called for the last message: with true when its response is complete, or with false if it failed, was skipped after
   * an error, or the connection was lost. `completedStatements` counts the successful statements of a simple Query.
   */
  readonly onDone?: (ok: boolean, completedStatements?: number) => void;
  /**
   * Called before `onDone` if the server never processed the message because an earlier one failed, or if the
   * connection was lost.
   */
  readonly onSkipped?: () => void;
  /** Collects the rows of an internal query. */
  readonly rows?: Rows;
  /** Called with each message of the response to an internal message, and each notice. A large row comes in parts. */
  readonly onMessage?: (type: number, chunk: Buffer, start: number, end: number) => void;
  /**
   * Set if the router modified the client's message. Returns the message that the client receives in place of `frame`,
   * or null to drop `frame`.
   */
  readonly rewrite?: (frame: Buffer) => Buffer | null;
  /**
   * Returns the messages that the client receives in place of an internal message's error. The last one is an error.
   */
  readonly translateError?: (error: Buffer) => readonly Buffer[];
  /** Called instead of passing an internal message's error to the client, unless the error ends the connection. */
  readonly onRefused?: (fields: ErrorFields) => void;
  /** Receives the error of an internal message. Without this handler, the error goes to the client. */
  readonly onError?: ((fields: ErrorFields) => void) | undefined;
}

/** Rows in text format. */
export type Rows = (string | null)[][];

/** Passes the responses to the connection's owner. */
export const FOR_CLIENT: ResponseHandler = {};
/** Passes only an error to the owner, because the server skips the client's following messages after it. */
export const INTERNAL: ResponseHandler = { isInternal: true };

/** One outstanding response. Responses arrive strictly in the order in which the messages were sent. */
interface PendingResponse {
  readonly kind: ResponseKind;
  readonly handler: ResponseHandler;
  /** False if more messages with the same handler follow. */
  readonly isLast: boolean;
  next: PendingResponse | null;
}

/** The effect of one backend message on the queue of pending responses. */
export type ResponseProgress =
  /** The message is part of the first pending response, which stays in the queue. */
  | 'partial'
  /** The message completes the first pending response. */
  | 'completed'
  /**
   * The message is an error. After an extended-protocol message has failed, the server skips everything up to the next
   * Sync.
   */
  | 'failed'
  /** The message is a ReadyForQuery. It completes a Sync, a simple Query or a function call. */
  | 'ready';

/** For each type of backend message: the responses that it may belong to, and its effect on each. */
const PROGRESS_BY_TYPE: ReadonlyMap<string, ResponseProgress>[] = [];
for (const [types, progress] of [
  [['dataRow', 'copyData', 'copyDone', 'copyOutResponse', 'copyInResponse'], { execute: 'partial', query: 'partial' }],
  [['parseComplete'], { parse: 'completed', synthetic: 'completed' }],
  [['bindComplete'], { bind: 'completed' }],
  [['closeComplete'], { close: 'completed' }],
  [['parameterDescription'], { describe: 'partial' }],
  [['rowDescription'], { describe: 'completed', query: 'partial' }],
  [['noData'], { describe: 'completed' }],
  [['portalSuspended'], { execute: 'completed' }],
  [['commandComplete', 'emptyQueryResponse'], { execute: 'completed', query: 'partial' }],
  [['functionCallResponse'], { function: 'partial' }],
  [['readyForQuery'], { sync: 'ready', query: 'ready', function: 'ready' }],
] as const)
  for (const type of types) PROGRESS_BY_TYPE[BackendMessageType[type]] = new Map(Object.entries(progress));

/**
 * The queue of responses that one backend still has to send. An unexpected message throws ProtocolError. The connection
 * must not be used after that, because rows could be delivered to the wrong request.
 *
 * Source: https://www.postgresql.org/docs/current/protocol-flow.html#PROTOCOL-FLOW-EXT-QUERY
 */
export class PendingResponses {
  /** The number of pending responses, without those in the background. */
  size = 0;
  /** The handler of the next response. */
  head: ResponseHandler | undefined = undefined;
  /** True if the next response is one that the router generates. */
  isHeadSynthetic = false;
  #first: PendingResponse | null = null;
  #last: PendingResponse | null = null;
  /** True from CopyInResponse until the router sends a message that ends the COPY. */
  isCopyingIn = false;
  /** True if the running simple Query or function call has failed and its ReadyForQuery is outstanding. */
  #hasQueryFailed = false;
  /** Number of completed statements of the running simple Query. */
  #completedStatements = 0;
  /**
   * True if an extended-protocol message has failed and the next Sync has not been sent yet. The server discards all
   * messages until that Sync.
   */
  #isSkippingUntilSync = false;

  /** Records a sent message. `isLast` is false if more messages with the same handler follow. */
  expect(kind: ResponseKind, handler: ResponseHandler = FOR_CLIENT, isLast = true): void {
    const response = { kind, handler, isLast, next: null };
    if (this.isCopyingIn && kind !== 'synthetic') {
      // The server treats any other message than the end of the data as an error that ends the COPY.
      this.isCopyingIn = false;
      return kind === 'copy-end' || !isLast ? undefined : handler.onDone?.(false);
    }
    // Outside a COPY the server ignores CopyDone and CopyFail. But a pending statement may still turn out to be a COPY,
    // so the queue marks the place where the COPY data would end.
    if (kind === 'copy-end' && this.#first === null) return;
    if (kind === 'sync') this.#isSkippingUntilSync = false;
    if (this.#isSkippingUntilSync) return notifySkipped(response);
    if (!handler.isBackground && kind !== 'copy-end') this.size += 1;
    if (this.#last === null) this.#setFirst(response);
    else this.#last.next = response;
    this.#last = response;
  }

  /** Advances the queue by one backend message. Throws ProtocolError if the message is unexpected. */
  consume(type: number): ResponseProgress {
    const first = this.#first;
    if (first === null) throw new ProtocolError(`message ${String.fromCharCode(type)} that nothing was sent for`);
    if (type === BackendMessageType.errorResponse) return this.#failHead(first);
    const progress = PROGRESS_BY_TYPE[type]?.get(first.kind);
    if (progress === undefined)
      throw new ProtocolError(`message ${String.fromCharCode(type)} where the answer to ${first.kind} was due`);
    if (progress !== 'partial') {
      this.#shift(first);
      if (first.isLast) first.handler.onDone?.(!this.#hasQueryFailed, this.#completedStatements);
      this.#hasQueryFailed = false;
      this.#completedStatements = 0;
      if (progress === 'ready') this.isCopyingIn = false;
    } else if (type === BackendMessageType.copyInResponse) this.#beginCopy(first);
    else if (type === BackendMessageType.commandComplete || type === BackendMessageType.emptyQueryResponse)
      this.#completedStatements += 1;
    return progress;
  }

  /** Fails all pending responses after the connection was lost. */
  failAll(): void {
    const first = this.#first;
    this.#setFirst(null);
    this.size = 0;
    this.isCopyingIn = false;
    for (let response = first; response !== null; response = response.next) notifySkipped(response);
  }

  /** Handles CopyInResponse. Only a replay sends anything behind a COPY before this, and it sends the data first. */
  #beginCopy(copy: PendingResponse): void {
    const end = copy.next;
    this.isCopyingIn = end === null;
    if (end === null) return;
    if (end.kind !== 'copy-end') throw new ProtocolError('a COPY that the router did not expect');
    copy.next = end.next;
    if (this.#last === end) this.#last = copy;
  }

  #shift({ handler, next }: PendingResponse): void {
    if (!handler.isBackground) this.size -= 1;
    while (next?.kind === 'copy-end') next = next.next;
    this.#setFirst(next);
  }

  #setFirst(response: PendingResponse | null): void {
    this.#first = response;
    this.head = response?.handler;
    this.isHeadSynthetic = response?.kind === 'synthetic';
    if (response === null) this.#last = null;
  }

  #failHead(head: PendingResponse): ResponseProgress {
    this.isCopyingIn = false;
    if (head.kind === 'query' || head.kind === 'function') {
      this.#hasQueryFailed = true;
      return 'failed';
    }
    let skipsClientQuery = false;
    for (let response = this.#first; response !== null && response.kind !== 'sync'; response = this.#first) {
      this.#shift(response);
      skipsClientQuery ||= response.kind === 'query' && !response.handler.isInternal;
      if (response !== head) notifySkipped(response);
      else if (head.isLast) head.handler.onDone?.(false);
    }
    // The skipped Query gets no ReadyForQuery of its own, so it takes that of the router's Sync.
    const sync = this.#first;
    if (skipsClientQuery && sync?.handler.isBackground) {
      notifySkipped(sync);
      this.#setFirst(Object.assign(sync, { handler: FOR_CLIENT }));
      this.size += 1;
    }
    this.#isSkippingUntilSync = this.#first === null;
    return 'failed';
  }
}

function notifySkipped(response: PendingResponse): void {
  response.handler.onSkipped?.();
  if (response.isLast) response.handler.onDone?.(false);
}
