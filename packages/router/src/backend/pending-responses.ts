// Matches a backend's messages to the messages that were sent to it. The router mixes internal messages with the
// client's, so it must know which message each response belongs to.

import { Backend, type ErrorFields, ProtocolError } from '@understudy/wire';
import { Deque } from './deque.ts';

/**
 * The kind of message that a response belongs to.
 *
 * - `synthetic`: a response that the router generates itself and delivers in the right order, without contacting the server.
 * - `copy-end`: CopyDone or CopyFail. It has no response, and only separates the messages sent before it from those sent after it.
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

/** One outstanding response. Responses arrive strictly in the order in which the messages were sent. */
export interface PendingResponse {
  readonly kind: ResponseKind;
  /** True for an internal message, whose response is not forwarded to the client. */
  readonly hidden: boolean;
  /**
   * True if the message directly follows a client message. Notices that arrive before its response then still belong to
   * the client's message.
   */
  readonly followsClientMessage?: true;
  /** Called with true when the response is complete, or with false if the message failed, was skipped after an error, or the connection was lost. `completedStatements` counts the statements of a simple Query that succeeded. */
  readonly settle: ((ok: boolean, done?: number) => void) | null;
  /** Called before `onDone` if the server never processed the message because an earlier one failed, or if the connection was lost. */
  readonly onSkipped?: () => void;
  /** Collects the rows of an internal query. */
  readonly rows: (string | null)[][] | null;
  /** Receives the response messages of an internal message. */
  readonly read?: (type: number, chunk: Buffer, start: number, end: number) => void;
  /**
   * For a client message that the router modified: maps each response message to the one that the client receives, or
   * to null to drop it.
   */
  readonly rewrite?: (frame: Buffer) => Buffer | null;
  /** For an internal message that is meant to fail: the error that the client receives in place of the server's. */
  readonly failsWith?: Buffer;
  /** Receives the error of an internal message. If this is absent, the error goes to the client. */
  readonly onError?: (why: ErrorFields) => void;
}

const clientResponse = (kind: ResponseKind): PendingResponse => ({ kind, hidden: false, settle: null, rows: null });

/** Pending responses for plain client messages. They hold no state, so all connections share them. */
export const CLIENT_RESPONSES: Readonly<Record<ResponseKind, PendingResponse>> = {
  synthetic: clientResponse('synthetic'),
  'copy-end': clientResponse('copy-end'),
  parse: clientResponse('parse'),
  bind: clientResponse('bind'),
  close: clientResponse('close'),
  describe: clientResponse('describe'),
  execute: clientResponse('execute'),
  sync: clientResponse('sync'),
  query: clientResponse('query'),
  function: clientResponse('function'),
};

/** Used when the statement is already prepared on the backend, so that the router sends ParseComplete itself. */
export const SYNTHETIC_PARSE_COMPLETE: PendingResponse = CLIENT_RESPONSES.synthetic;

/** The effect of one backend message on the queue of pending responses. */
export type ResponseProgress =
  /** The message is part of the first pending response, which stays in the queue. */
  | 'within'
  /** The message completes the first pending response. */
  | 'completes'
  /** The first pending message failed, and everything up to the next Sync is skipped. */
  | 'fails'
  /** ReadyForQuery. */
  | 'ready';

/**
 * The queue of responses that one backend still has to send. An unexpected message throws ProtocolError. The connection
 * must not be used after that, because rows could be delivered to the wrong request.
 *
 * Source: https://www.postgresql.org/docs/current/protocol-flow.html#PROTOCOL-FLOW-EXT-QUERY
 */
export class PendingResponses {
  readonly #queue = new Deque<PendingResponse>();
  /** True while the server is in copy-in mode and no message that ends it has been sent. */
  #copyingIn = false;
  /** Number of Syncs that the server ignored because they arrived during a COPY. The requests that they ended are completed by the next ReadyForQuery instead. */
  #ignoredSyncs = 0;
  /** True if the running simple Query or function call has failed and its ReadyForQuery is outstanding. */
  #failed = false;
  /** Number of completed statements of the running simple Query. */
  #completedStatements = 0;
  /** True if an extended-protocol message has failed and the next Sync has not been sent yet. The server discards all messages until that Sync. */
  #skipping = false;
  #total = 0;

  /** Total number of responses ever expected on this connection. */
  get total(): number {
    return this.#total;
  }

  get size(): number {
    return this.#queue.size;
  }

  get head(): PendingResponse | undefined {
    return this.#queue.peek();
  }

  /**
   * True from CopyInResponse until the end of the data is sent. The server then accepts only COPY messages, and ignores
   * Sync.
   */
  get copyingIn(): boolean {
    return this.#copyingIn;
  }

  /** True if the last pending message produces a ReadyForQuery: a Sync, a simple Query or a function call. */
  get endsInReady(): boolean {
    let last: PendingResponse | undefined;
    for (const item of this.#queue) if (item.kind !== 'copy-end') last = item;
    return last !== undefined && (last.kind === 'sync' || last.kind === 'query' || last.kind === 'function');
  }

  /** True while a COPY FROM STDIN is unfinished: either its data has not ended, or the server ignored its Sync and no new one has been sent. The server sends no ReadyForQuery until it receives more messages. */
  get isMidCopy(): boolean {
    return this.#copyingIn || (this.#ignoredSyncs > 0 && !this.endsInReady);
  }

  expect(item: PendingResponse): void {
    this.#total += 1;
    if (this.#copyingIn && item.kind !== 'synthetic') {
      if (item.kind === 'sync') return item.settle?.(true);
      // The server treats any other message as an error that ends the COPY.
      this.#copyingIn = false;
      return item.settle?.(false);
    }
    if (item.kind === 'sync') this.#skipping = false;
    if (this.#skipping) skip(item);
    else this.#queue.push(item);
  }

  /** Records that a new Sync was sent to make up for a Sync that the server ignored during a COPY. */
  expectIgnoredSync(): void {
    if (!this.#copyingIn && this.#ignoredSyncs > 0) this.#ignoredSyncs -= 1;
    this.expect(CLIENT_RESPONSES.sync);
  }

  /** Returns and resets the number of Syncs that got no response before the last ReadyForQuery. */
  takeIgnoredSyncs(): number {
    const ignored = this.#ignoredSyncs;
    this.#ignoredSyncs = 0;
    return ignored;
  }

  /** Removes the first pending response and returns true if it is synthetic. */
  takeSynthetic(): boolean {
    if (this.#queue.peek()?.kind !== 'synthetic') return false;
    this.#shift();
    return true;
  }

  /** Records that CopyDone or CopyFail was sent. */
  copyEnded(): void {
    // Outside a COPY the server ignores this message. But a pending statement may still turn out to be a COPY, so mark the place in the queue where its data ends.
    if (!this.#copyingIn && this.#queue.size > 0) this.#queue.push(CLIENT_RESPONSES['copy-end']);
    this.#copyingIn = false;
  }

  /** Advances the queue by one backend message. Throws ProtocolError if the message is unexpected. */
  consume(type: number): ResponseProgress {
    const head = this.#queue.peek();
    if (head === undefined) throw new ProtocolError(`message ${String.fromCharCode(type)} that nothing was sent for`);
    switch (type) {
      case Backend.dataRow:
      case Backend.copyData:
      case Backend.copyDone:
      case Backend.copyOutResponse:
        return checkPartial(head, type, 'execute', 'query');
      case Backend.copyInResponse:
        checkPartial(head, type, 'execute', 'query');
        this.#beginCopy();
        return 'within';
      case Backend.parseComplete:
        return this.#completes(head, type, 'parse');
      case Backend.bindComplete:
        return this.#completes(head, type, 'bind');
      case Backend.closeComplete:
        return this.#completes(head, type, 'close');
      case Backend.parameterDescription:
        return checkPartial(head, type, 'describe');
      case Backend.rowDescription:
        return head.kind === 'query' ? 'within' : this.#completes(head, type, 'describe');
      case Backend.noData:
        return this.#completes(head, type, 'describe');
      case Backend.portalSuspended:
        return this.#completes(head, type, 'execute');
      case Backend.commandComplete:
      case Backend.emptyQueryResponse:
        if (head.kind !== 'query') return this.#completes(head, type, 'execute');
        this.#completedStatements += 1;
        return 'within';
      case Backend.functionCallResponse:
        return checkPartial(head, type, 'function');
      case Backend.errorResponse:
        return this.#fails(head);
      case Backend.readyForQuery:
        if (head.kind !== 'sync' && head.kind !== 'query' && head.kind !== 'function')
          throw unexpectedMessage(type, head);
        this.#shift();
        head.settle?.(!this.#failed, this.#completedStatements);
        this.#failed = false;
        this.#completedStatements = 0;
        this.#copyingIn = false;
        return 'ready';
      default:
        throw unexpectedMessage(type, head);
    }
  }

  /** Fails all pending responses after the connection was lost. */
  abandon(): void {
    for (const item of this.#queue.clear()) skip(item);
    this.#copyingIn = false;
  }

  /** Handles CopyInResponse. Messages that were already sent after the COPY statement reach the server in copy-in mode. It ignores Syncs among them, until the data ends or a message arrives that is invalid in that mode. */
  #beginCopy(): void {
    const [head, ...rest] = this.#queue.clear() as [PendingResponse, ...PendingResponse[]];
    const end = rest.findIndex(({ kind }) => kind !== 'sync' && kind !== 'synthetic');
    const during = end < 0 ? rest : rest.slice(0, end);
    this.#copyingIn = end < 0;
    this.#queue.push(head);
    for (const item of during) {
      if (item.kind === 'synthetic') this.#queue.push(item);
      else {
        this.#ignoredSyncs += 1;
        item.settle?.(true);
      }
    }
    if (end < 0) return;
    rest[end]?.settle?.(false);
    for (const item of rest.slice(end + 1)) this.#queue.push(item);
  }

  #shift(): void {
    do this.#queue.shift();
    while (this.#queue.peek()?.kind === 'copy-end');
  }

  #completes(head: PendingResponse, type: number, kind: ResponseKind): ResponseProgress {
    if (head.kind !== kind) throw unexpectedMessage(type, head);
    this.#shift();
    head.settle?.(true);
    return 'completes';
  }

  #fails(head: PendingResponse): ResponseProgress {
    this.#copyingIn = false;
    if (head.kind === 'query' || head.kind === 'function') {
      this.#failed = true;
      return 'fails';
    }
    for (let item = this.#queue.peek(); item !== undefined && item.kind !== 'sync'; item = this.#queue.peek()) {
      this.#queue.shift();
      if (item === head) item.settle?.(false);
      else skip(item);
    }
    this.#skipping = this.#queue.peek() === undefined;
    return 'fails';
  }
}

function skip(item: PendingResponse): void {
  item.onSkipped?.();
  item.settle?.(false);
}

function checkPartial(head: PendingResponse, type: number, ...kinds: ResponseKind[]): ResponseProgress {
  if (!kinds.includes(head.kind)) throw unexpectedMessage(type, head);
  return 'within';
}

function unexpectedMessage(type: number, head: PendingResponse): ProtocolError {
  return new ProtocolError(`message ${String.fromCharCode(type)} where the answer to ${head.kind} was due`);
}
