// Matches a backend's responses to the messages that were sent to that backend. The router mixes its own ("internal")
// messages with the client's, so it must track which message each response belongs to.

import { BackendMessageType, type ErrorFields, FrontendMessageType, ProtocolError } from '@understudy/wire';

/**
 * The kind of message that a response belongs to.
 *
 * - `synthetic`: a response that the router generates itself and delivers in the right order, without contacting the
 *   server.
 * - `copyEnd`: CopyDone or CopyFail. It has no response, and only separates the messages sent before it from those
 *   sent after it.
 */
export const ResponseKind = {
  parse: 1,
  bind: 2,
  close: 3,
  describe: 4,
  execute: 5,
  synthetic: 6,
  copyEnd: 7,
  sync: 8,
  query: 9,
  functionCall: 10,
} as const;
export type ResponseKind = (typeof ResponseKind)[keyof typeof ResponseKind];

/** By message type. Flush and CopyData have no response. */
export const RESPONSE_KINDS: Readonly<Record<number, ResponseKind | undefined>> = Object.fromEntries(
  Object.entries(FrontendMessageType).map(([name, type]) => [
    type,
    name === 'copyDone' || name === 'copyFail' ? ResponseKind.copyEnd : ResponseKind[name as keyof typeof ResponseKind],
  ]),
);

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
  /** The C function whose notices the client does not get. */
  readonly dropsNoticesOf?: string;
  /** Collects the rows of an internal query. */
  readonly rows?: Rows | undefined;
  /** Called with each message of the response to an internal message, and each notice. A large row comes in parts. */
  readonly onMessage?: ((type: number, chunk: Buffer, start: number, end: number) => void) | undefined;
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

/** Who gets a handler's responses. It is derived once, because reading a field of objects of many shapes is slow. */
type Audience = 'client' | 'rewriter' | 'router' | 'background';

function getAudience(handler: ResponseHandler): Audience {
  if (handler === FOR_CLIENT) return 'client';
  if (handler.isInternal) return handler.isBackground ? 'background' : 'router';
  return handler.rewrite === undefined ? 'client' : 'rewriter';
}

/** The outstanding responses to consecutive messages with one handler. They arrive in the order of the messages. */
interface Batch {
  /** The kinds of the responses, with `KIND_BITS` for each. The lowest bits are those of the next response. */
  kinds: number;
  handler: ResponseHandler;
  audience: Audience;
  /** True if the handler's `onDone` is due after the last response. */
  endsExchange: boolean;
  next: Batch | null;
}

const KIND_BITS = 4;
const KIND_MASK = 0xf;
/** Keeps `Batch.kinds` a small integer. */
const MAX_BATCH_BITS = 28;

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

const KIND_NAMES: readonly string[] = ['', ...Object.keys(ResponseKind)];

/** For each type of backend message: the responses that it may belong to, and its effect on each. */
const PROGRESS_BY_TYPE: (readonly (ResponseProgress | undefined)[])[] = [];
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
  [['functionCallResponse'], { functionCall: 'partial' }],
  [['readyForQuery'], { sync: 'ready', query: 'ready', functionCall: 'ready' }],
] as const)
  for (const type of types)
    PROGRESS_BY_TYPE[BackendMessageType[type]] = KIND_NAMES.map(kind => progress[kind as keyof typeof progress]);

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
  audience: Audience = 'client';
  /** True if the next response is one that the router generates. */
  isHeadSynthetic = false;
  #first: Batch | null = null;
  #last: Batch | null = null;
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
  expect(kind: ResponseKind | undefined, handler: ResponseHandler = FOR_CLIENT, isLast = true): void {
    if (kind === undefined) return;
    const isCopyEnd = kind === ResponseKind.copyEnd;
    if (this.isCopyingIn && kind !== ResponseKind.synthetic) {
      // The server treats any other message than the end of the data as an error that ends the COPY.
      this.isCopyingIn = false;
      return isCopyEnd || !isLast ? undefined : handler.onDone?.(false);
    }
    // Outside a COPY the server ignores CopyDone and CopyFail. But a pending statement may still turn out to be a COPY,
    // so the queue marks the place where the COPY data would end.
    if (isCopyEnd && this.#first === null) return;
    if (kind === ResponseKind.sync) this.#isSkippingUntilSync = false;
    if (this.#isSkippingUntilSync) return notifySkipped(handler, isLast);
    const last = this.#last;
    const audience = last?.handler === handler ? last.audience : getAudience(handler);
    if (audience !== 'background' && !isCopyEnd) this.size += 1;
    const endsExchange = isLast && handler !== FOR_CLIENT && handler.onDone !== undefined;
    const usedBits = KIND_BITS * Math.ceil((32 - Math.clz32(last?.kinds ?? 0)) / KIND_BITS);
    // A batch ends at a Sync or a Query, and the end of a COPY is a batch of its own.
    const isOpen = last !== null && !last.endsExchange && last.kinds >> (usedBits - KIND_BITS) < ResponseKind.copyEnd;
    if (isOpen && last.handler === handler && usedBits < MAX_BATCH_BITS && !isCopyEnd) {
      last.kinds |= kind << usedBits;
      last.endsExchange = endsExchange;
      return;
    }
    this.#last = { kinds: kind, handler, audience, endsExchange, next: null };
    if (last === null) this.#setFirst(this.#last);
    else last.next = this.#last;
  }

  /** Advances the queue by one backend message. Throws ProtocolError if the message is unexpected. */
  consume(type: number): ResponseProgress {
    const first = this.#first;
    if (first === null) throw new ProtocolError(`message ${String.fromCharCode(type)} that nothing was sent for`);
    if (type === BackendMessageType.errorResponse) return this.#failHead(first);
    const kind = first.kinds & KIND_MASK;
    const progress = PROGRESS_BY_TYPE[type]?.[kind];
    if (progress === undefined)
      throw new ProtocolError(`message ${String.fromCharCode(type)} where the answer to ${KIND_NAMES[kind]} was due`);
    if (progress !== 'partial') {
      if (this.#shift(first)) first.handler.onDone?.(!this.#hasQueryFailed, this.#completedStatements);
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
    for (let batch = first; batch !== null; batch = batch.next) notifySkipped(batch.handler, batch.endsExchange);
  }

  /** Handles CopyInResponse. Only a replay sends anything behind a COPY before this, and it sends the data first. */
  #beginCopy(copy: Batch): void {
    const end = copy.next;
    if (copy.kinds > KIND_MASK || (end !== null && end.kinds !== ResponseKind.copyEnd))
      throw new ProtocolError('a COPY that the router did not expect');
    this.isCopyingIn = end === null;
    copy.next = end?.next ?? null;
    if (this.#last === end) this.#last = copy;
  }

  /** Removes the next response. Returns true if its handler's `onDone` is due. */
  #shift(batch: Batch): boolean {
    if (batch.audience !== 'background') this.size -= 1;
    batch.kinds >>= KIND_BITS;
    this.isHeadSynthetic = (batch.kinds & KIND_MASK) === ResponseKind.synthetic;
    if (batch.kinds === 0) this.#setFirst(batch.next);
    return batch.kinds === 0 && batch.endsExchange;
  }

  #setFirst(batch: Batch | null): void {
    while (batch?.kinds === ResponseKind.copyEnd) batch = batch.next;
    this.#first = batch;
    this.head = batch?.handler;
    this.audience = batch?.audience ?? 'client';
    this.isHeadSynthetic = batch !== null && (batch.kinds & KIND_MASK) === ResponseKind.synthetic;
    if (batch === null) this.#last = null;
  }

  #failHead(head: Batch): ResponseProgress {
    this.isCopyingIn = false;
    this.#hasQueryFailed = head.kinds === ResponseKind.query || head.kinds === ResponseKind.functionCall;
    if (head.kinds === ResponseKind.sync || this.#hasQueryFailed) return 'failed';
    if (this.#shift(head)) head.handler.onDone?.(false);
    let skipsClientQuery = false;
    for (let batch = this.#first; batch !== null && batch.kinds !== ResponseKind.sync; batch = this.#first) {
      skipsClientQuery ||= batch.kinds === ResponseKind.query && !batch.handler.isInternal;
      notifySkipped(batch.handler, this.#shift(batch));
    }
    // The skipped Query gets no ReadyForQuery of its own, so it takes that of the router's Sync.
    const sync = this.#first;
    if (skipsClientQuery && sync?.handler.isBackground) {
      notifySkipped(sync.handler, sync.endsExchange);
      this.head = sync.handler = FOR_CLIENT;
      this.audience = sync.audience = 'client';
      this.size += 1;
    }
    this.#isSkippingUntilSync = this.#first === null;
    return 'failed';
  }
}

function notifySkipped(handler: ResponseHandler, isLast: boolean): void {
  handler.onSkipped?.();
  if (isLast) handler.onDone?.(false);
}
