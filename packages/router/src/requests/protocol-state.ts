// The state machine that decides where a client's requests end. It takes one message at a time, and sees neither the
// messages that follow nor the chunks in which they arrive. Where a decision depends on a response, it waits for that.
//
// As in PostgreSQL, a request ends at a Sync or a simple Query; after an error, everything up to the Sync is skipped;
// and during COPY FROM STDIN, Sync and Flush are ignored.
// Source: https://www.postgresql.org/docs/current/protocol-flow.html
//
// The router also ends a *part* of a request with a Sync of its own, so that it can route what follows separately:
//
// 1. after a lone BEGIN, which it can then defer;
// 2. at a Flush, if the messages only prepare statements;
// 3. at a Flush and within a query string, in a transaction that has not needed the primary;
// 4. before the next statement, if a replica is running the earlier ones;
// 5. at a Flush before the first Execute, in a transaction that the router has failed, whose COMMIT it must answer;
// 6. when the connection of a transaction is lost after it has answered a Flush (`RequestReader.endFlushedPart`).

export type ProtocolState =
  /** No request is open. */
  | 'idle'
  /** The open request is not queued yet. */
  | 'open'
  /** The open request is queued or running, because its responses are needed before the Sync. */
  | 'flushed'
  /** A part has ended, and may still fail. */
  | 'after-part'
  /** An Execute or a Query may have started COPY FROM STDIN. */
  | 'execute-copy'
  | 'query-copy'
  | 'skipping';

export type MessageClass =
  /** Parse, Bind or Describe of a statement, or Execute of an unknown portal. */
  | 'statement'
  /** Any other Execute or Describe, or a Close. These need no other server than the messages before them. */
  | 'portal'
  /** Query or FunctionCall. */
  | 'query'
  /** A Query that consists of parts; see `splitTransactionQuery`. One kind starts with BEGIN. */
  | 'query-parts'
  | 'begin-and-query-parts'
  /** `COMMIT; BEGIN`, with which ADBC commits. It is split wherever the transaction runs. */
  | 'end-and-begin'
  /** An Execute or a Query that may start COPY FROM STDIN. */
  | 'execute-copy'
  | 'query-copy'
  | 'copy-data'
  | 'copy-end'
  | 'flush'
  | 'sync';

/** How far a request is. It is `done` if all its messages so far are answered, and `copying` if data is awaited. */
export type RequestOutcome = 'queued' | 'running' | 'copying' | 'done' | 'failed';

/**
 * The session before the open request: its transaction status if its reads may use replicas, `other` if they may not or
 * PostgreSQL has failed the transaction, and `pending` while earlier requests are unfinished.
 */
export type SessionStanding = 'I' | 'T' | 'failed-by-router' | 'other' | 'pending';

/** Facts about the latest request and its session. They are functions because most messages need none of them. */
export interface ProtocolFacts {
  isLoneBegin(): boolean;
  onlyPrepares(): boolean;
  executesNothing(): boolean;
  /** True if the request is too large to be held until its Sync. */
  isFull(): boolean;
  /** True if a Sync here would change nothing, given that the request began in a transaction. */
  allowsSync(): boolean;
  /** True if the request runs on a replica, and the message's statement need not or cannot run there too. */
  leavesReplica(): boolean;
  outcome(): RequestOutcome;
  standing(): SessionStanding;
}

export type ProtocolAction =
  /** Add the message to the request. The next state tells whether the request is queued, and whether it is complete. */
  | 'add'
  /** Make a request of each part of the query string. */
  | 'add-parts'
  /** Send the message to the backend that awaits COPY data. */
  | 'forward'
  | 'drop'
  /** Ask again when a fact may have changed. */
  | 'wait'
  // After the following actions, the caller asks again at once, in the next state.
  | 'queue'
  /** The primary keeps the request and the Query that follows it in one transaction. */
  | 'queue-for-primary'
  | 'end-part'
  | 'none';

type Step = readonly [action: ProtocolAction, next: ProtocolState];

/** Returns what to do with the client's next message, and the state after that. */
export function decideProtocolStep(state: ProtocolState, message: MessageClass, facts: ProtocolFacts): Step {
  if (state === 'execute-copy' || state === 'query-copy') {
    const outcome = facts.outcome();
    if (outcome === 'queued' || outcome === 'running') return ['wait', state];
    if (outcome !== 'copying') return ['none', state === 'query-copy' ? 'idle' : 'flushed'];
    if (message === 'sync' || message === 'flush') return ['drop', state];
    // A query string may contain another COPY.
    return ['forward', message === 'copy-data' || state === 'query-copy' ? state : 'flushed'];
  }
  if (message === 'sync') return ADD_LAST;
  if (state === 'skipping' || message === 'copy-data' || message === 'copy-end') return ['drop', state];
  if (state === 'open' && message !== 'portal' && facts.isLoneBegin()) return END_PART;
  if (message === 'flush') return decideAtFlush(state, facts, 'queue');
  const isQuery = message !== 'statement' && message !== 'portal' && message !== 'execute-copy';
  // A Query is skipped if an earlier message fails, so the earlier messages must be answered first.
  if (state === 'open' && isQuery) return decideAtFlush(state, facts, 'queue-for-primary');
  if (state === 'open' && facts.isFull()) return ['queue', 'flushed'];
  if (state === 'after-part' || (state === 'flushed' && message !== 'portal')) {
    const outcome = facts.outcome();
    if (outcome === 'failed') return ['drop', 'skipping'];
    if (state === 'after-part') return outcome === 'done' ? ['none', 'idle'] : ['wait', state];
    if (outcome === 'queued' || (isQuery && outcome !== 'done')) return ['wait', state];
    if (facts.leavesReplica()) return END_PART;
  }
  if (state === 'idle' && message === 'end-and-begin') return ['add-parts', state];
  if (state === 'idle' && (message === 'query-parts' || message === 'begin-and-query-parts')) {
    const standing = facts.standing();
    if (standing === 'pending') return ['wait', state];
    if (standing === (message === 'query-parts' ? 'T' : 'I')) return ['add-parts', state];
  }
  if (message === 'execute-copy' || message === 'query-copy') return ['add', message];
  return isQuery ? ADD_LAST : state === 'flushed' ? ADD_TO_FLUSHED : ADD_TO_OPEN;
}

const ADD_LAST: Step = ['add', 'idle'];
const ADD_TO_OPEN: Step = ['add', 'open'];
const ADD_TO_FLUSHED: Step = ['add', 'flushed'];
const END_PART: Step = ['end-part', 'after-part'];

/** The Flush itself is dropped, because whatever is sent of an open request is followed by one. */
function decideAtFlush(state: ProtocolState, facts: ProtocolFacts, queueAction: ProtocolAction): Step {
  if (state !== 'open' && state !== 'flushed') return ['drop', state];
  if (state === 'open' && facts.onlyPrepares()) return END_PART;
  const standing = facts.standing();
  if (standing === 'pending') return ['wait', state];
  if (standing === 'T' && facts.allowsSync()) return END_PART;
  if (standing === 'failed-by-router' && state === 'open' && facts.executesNothing()) return END_PART;
  return [state === 'open' ? queueAction : 'drop', 'flushed'];
}
