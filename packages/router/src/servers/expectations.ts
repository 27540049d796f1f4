import { Backend, type ErrorFields, ProtocolError } from '@understudy/wire';
import { Deque } from './deque.ts';

/** What a message that was sent to a server will be answered with. */
/** `given`: the proxy itself answers, in its turn; the server was asked nothing. */
/** `copy-end`: CopyDone or CopyFail, which has no answer of its own; it tells what was sent before it from what was sent behind it. */
export type AnswerKind = 'given' | 'copy-end' | 'parse' | 'bind' | 'close' | 'describe' | 'execute' | 'sync' | 'query' | 'function';

/** One answer that is due. Answers come strictly in the order of what was sent. */
export interface Expectation {
  readonly kind: AnswerKind;
  /** The proxy asked, not the client: the answer is not passed on. */
  readonly hidden: boolean;
  /** It was sent right behind a client's message, so that what the server still remarks on that one comes before this answer. */
  readonly isBehindClients?: true;
  /** Told once the answer is there (true), or the message was skipped after an error or with the connection (false). `done`: statements of a Query that were completed. */
  readonly settle: ((ok: boolean, done?: number) => void) | null;
  /** Told before that where the message was not come to, since one ahead of it has failed. */
  readonly passedOver?: () => void;
  /** Collects the rows of the proxy's own question. */
  readonly rows: (string | null)[][] | null;
  /** Reads what a hidden message is answered with. */
  readonly read?: (type: number, chunk: Buffer, start: number, end: number) => void;
  /** Of a message that the router has changed: what the client gets for a frame of the answer; null: nothing. */
  readonly revise?: (frame: Buffer) => Buffer | null;
  /** Of a hidden message that was sent in order to fail: the error that the client gets for it. */
  readonly failsWith?: Buffer;
  /** Takes the error of a hidden message that no client is concerned with; without it the error is the client's. */
  readonly refused?: (why: ErrorFields) => void;
}

const visible = (kind: AnswerKind): Expectation => ({ kind, hidden: false, settle: null, rows: null });

/** Answers to what the client sent; shared, since nothing in them differs. */
export const VISIBLE: Readonly<Record<AnswerKind, Expectation>> = {
  given: visible('given'),
  'copy-end': visible('copy-end'),
  parse: visible('parse'),
  bind: visible('bind'),
  close: visible('close'),
  describe: visible('describe'),
  execute: visible('execute'),
  sync: visible('sync'),
  query: visible('query'),
  function: visible('function'),
};

/** The statement is prepared on the server already: the proxy says so in the server's stead. */
export const GIVEN_PARSE_COMPLETE: Expectation = VISIBLE.given;

/** What one message of the server means in the order of what is due. */
export type Answer =
  /** Belongs to the work at the head; the head stays. */
  | 'within'
  /** The head's last message. */
  | 'completes'
  /** An error: the head failed and everything up to the next Sync was skipped. */
  | 'fails'
  /** ReadyForQuery. */
  | 'ready';

/**
 * The answers that one server still owes, in order. Any message that does not fit is a ProtocolError: a connection on which answers
 * and questions have come apart must never be used again, since the next rows could go to the wrong question.
 * Source: https://www.postgresql.org/docs/current/protocol-flow.html#PROTOCOL-FLOW-EXT-QUERY
 */
export class Expectations {
  readonly #due = new Deque<Expectation>();
  /** The server takes data, and nothing that ends it was sent yet. */
  #copyingIn = false;
  /** Syncs that the server has read as a part of a COPY, and ignored: who sent them waits for the next one. */
  #ignoredSyncs = 0;
  /** The simple Query or function call that runs has failed: its ReadyForQuery is still due. */
  #failed = false;
  /** Statements of the simple Query that runs which are done. */
  #done = 0;
  /** The group that runs has failed and its Sync was not sent yet: the server passes over everything that comes before it. */
  #skipping = false;
  #total = 0;

  /** How many answers were ever expected. */
  get total(): number {
    return this.#total;
  }

  get size(): number {
    return this.#due.size;
  }

  get head(): Expectation | undefined {
    return this.#due.peek();
  }

  /** From CopyInResponse until the end of the data is sent: only what belongs to the COPY is taken, and Sync is ignored. */
  get copyingIn(): boolean {
    return this.#copyingIn;
  }

  /** The group of messages sent last has a Sync of which the server will say that it is ready, or needs none. */
  get endsInReady(): boolean {
    let last: Expectation | undefined;
    for (const item of this.#due) if (item.kind !== 'copy-end') last = item;
    return last !== undefined && (last.kind === 'sync' || last.kind === 'query' || last.kind === 'function');
  }

  /** What is sent next belongs to a COPY, or to the group of one whose Sync was ignored: the server says that it is ready only behind it. */
  get isMidCopy(): boolean {
    return this.#copyingIn || (this.#ignoredSyncs > 0 && !this.endsInReady);
  }

  expect(item: Expectation): void {
    this.#total += 1;
    if (this.#copyingIn && item.kind !== 'given') {
      if (item.kind === 'sync') return item.settle?.(true);
      // The server takes it for an error that ends the COPY.
      this.#copyingIn = false;
      return item.settle?.(false);
    }
    if (item.kind === 'sync') this.#skipping = false;
    if (this.#skipping) passOver(item);
    else this.#due.push(item);
  }

  /** A Sync in the place of one that was ignored. */
  expectIgnoredSync(): void {
    if (!this.#copyingIn && this.#ignoredSyncs > 0) this.#ignoredSyncs -= 1;
    this.expect(VISIBLE.sync);
  }

  /** How many Syncs before the last ReadyForQuery had no answer. */
  takeIgnoredSyncs(): number {
    const ignored = this.#ignoredSyncs;
    this.#ignoredSyncs = 0;
    return ignored;
  }

  /** True when the next answer is the proxy's own to give; it is taken off with this. */
  takeGiven(): boolean {
    if (this.#due.peek()?.kind !== 'given') return false;
    this.#shift();
    return true;
  }

  /** CopyDone or CopyFail was sent. */
  copyEnded(): void {
    // Outside of a COPY it means nothing; whether there is one, what is due may still tell.
    if (!this.#copyingIn && this.#due.size > 0) this.#due.push(VISIBLE['copy-end']);
    this.#copyingIn = false;
  }

  /** Takes one message of the server into account. */
  take(type: number): Answer {
    const head = this.#due.peek();
    if (head === undefined) throw new ProtocolError(`message ${String.fromCharCode(type)} that nothing was sent for`);
    switch (type) {
      case Backend.dataRow:
      case Backend.copyData:
      case Backend.copyDone:
      case Backend.copyOutResponse:
        return within(head, type, 'execute', 'query');
      case Backend.copyInResponse:
        within(head, type, 'execute', 'query');
        this.#beginCopy();
        return 'within';
      case Backend.parseComplete:
        return this.#completes(head, type, 'parse');
      case Backend.bindComplete:
        return this.#completes(head, type, 'bind');
      case Backend.closeComplete:
        return this.#completes(head, type, 'close');
      case Backend.parameterDescription:
        return within(head, type, 'describe');
      case Backend.rowDescription:
        return head.kind === 'query' ? 'within' : this.#completes(head, type, 'describe');
      case Backend.noData:
        return this.#completes(head, type, 'describe');
      case Backend.portalSuspended:
        return this.#completes(head, type, 'execute');
      case Backend.commandComplete:
      case Backend.emptyQueryResponse:
        if (head.kind !== 'query') return this.#completes(head, type, 'execute');
        this.#done += 1;
        return 'within';
      case Backend.functionCallResponse:
        return within(head, type, 'function');
      case Backend.errorResponse:
        return this.#fails(head);
      case Backend.readyForQuery:
        if (head.kind !== 'sync' && head.kind !== 'query' && head.kind !== 'function') throw surprise(type, head);
        this.#shift();
        head.settle?.(!this.#failed, this.#done);
        this.#failed = false;
        this.#done = 0;
        this.#copyingIn = false;
        return 'ready';
      default:
        throw surprise(type, head);
    }
  }

  /** The connection is gone: nothing that is due will come. */
  abandon(): void {
    for (const item of this.#due.clear()) passOver(item);
    this.#copyingIn = false;
  }

  /** The server has read what follows in copy-in mode, up to the end of the data or to what does not belong there. */
  #beginCopy(): void {
    const [head, ...rest] = this.#due.clear() as [Expectation, ...Expectation[]];
    const end = rest.findIndex(({ kind }) => kind !== 'sync' && kind !== 'given');
    const during = end < 0 ? rest : rest.slice(0, end);
    this.#copyingIn = end < 0;
    this.#due.push(head);
    for (const item of during) {
      if (item.kind === 'given') this.#due.push(item);
      else {
        this.#ignoredSyncs += 1;
        item.settle?.(true);
      }
    }
    if (end < 0) return;
    rest[end]?.settle?.(false);
    for (const item of rest.slice(end + 1)) this.#due.push(item);
  }

  #shift(): void {
    do this.#due.shift();
    while (this.#due.peek()?.kind === 'copy-end');
  }

  #completes(head: Expectation, type: number, kind: AnswerKind): Answer {
    if (head.kind !== kind) throw surprise(type, head);
    this.#shift();
    head.settle?.(true);
    return 'completes';
  }

  #fails(head: Expectation): Answer {
    this.#copyingIn = false;
    if (head.kind === 'query' || head.kind === 'function') {
      this.#failed = true;
      return 'fails';
    }
    for (let item = this.#due.peek(); item !== undefined && item.kind !== 'sync'; item = this.#due.peek()) {
      this.#due.shift();
      if (item === head) item.settle?.(false);
      else passOver(item);
    }
    this.#skipping = this.#due.peek() === undefined;
    return 'fails';
  }
}

function passOver(item: Expectation): void {
  item.passedOver?.();
  item.settle?.(false);
}

function within(head: Expectation, type: number, ...kinds: AnswerKind[]): Answer {
  if (!kinds.includes(head.kind)) throw surprise(type, head);
  return 'within';
}

function surprise(type: number, head: Expectation): ProtocolError {
  return new ProtocolError(`message ${String.fromCharCode(type)} where the answer to ${head.kind} was due`);
}
