// The last step of dispatch: writes a request to the connection chosen for it. It first replays or begins the transaction and validates prepared statements where necessary, and adds the query for the transaction ID to a commit.

import { performance } from 'node:perf_hooks';
import { observe } from '@understudy/core/routing';
import { frontend, type TransactionStatus } from '@understudy/wire';
import { readInterrupted, RouterFailure } from '../errors.ts';
import type { PreparedStatement } from '../servers/prepared.ts';
import { StatementRefused } from '../servers/refusals.ts';
import type { ServerConnection } from '../servers/server-connection.ts';
import { askTransactionId, learnPeer } from '../servers/transaction-id.ts';
import { pathOf } from '../servers/settings-set.ts';
import { type ClientUnit, forgetSent, mayWrite, mayWriteUnseen, mustBeFirst, statusAfter } from '../units/client-unit.ts';
import type { PendingCommit } from '../units/pending-commit.ts';
import { confirm, toConfirm } from '../units/prepare.ts';
import { sendUnit } from '../units/send-unit.ts';
import { type Flight, newFlight } from './flight.ts';
import type { HeadWait } from './head-wait.ts';
import { beforeSnapshot } from './modes-ahead.ts';
import type { OpenTransaction } from './open-transaction.ts';
import type { Recovery } from './recovery.ts';
import { beginOn } from './replay.ts';
import { restoring } from './resets.ts';
import { reasonOf } from './route.ts';
import type { SessionLoop, SessionParts } from './session-parts.ts';
import { learnTransactionId, pendingCommit } from './transaction-asked.ts';

/** Whether the head of the queue was sent or responded to (`served`), or must wait (`blocked`). */
export type Dispatch = 'served' | 'blocked';

/** Sends requests on their chosen connections, together with any internal commands that must precede them. */
export class Sender {
  readonly #parts: SessionParts;
  readonly #wait: HeadWait;
  readonly #loop: SessionLoop;
  readonly #recovery: Recovery;

  constructor(parts: SessionParts, wait: HeadWait, loop: SessionLoop, recovery: Recovery) {
    this.#parts = parts;
    this.#wait = wait;
    this.#loop = loop;
    this.#recovery = recovery;
  }

  /** The transaction status after all in-flight requests, if they succeed. */
  get predictedStatus(): TransactionStatus {
    return this.#parts.flights.last?.after ?? this.#parts.state.status;
  }

  /** Returns true if the open transaction has run on a server that it has since left. */
  isElsewhere(unit: ClientUnit): boolean {
    const { transaction } = this.#parts.state;
    return transaction?.on === null && (transaction.done.length > 0 || unit.attempts > 0);
  }

  /** Sends the request, or its messages that have arrived since the last call. Returns `blocked` if a replay or a validation must finish first. */
  send(unit: ClientUnit, to: ServerConnection, because: string): Dispatch {
    const { context, sending, noteRoute, state, servers, flights } = this.#parts;
    let commit: PendingCommit | null = null;
    if (unit.sent === 0) {
      const { transaction } = state;
      const isUnplaced = transaction?.on === null;
      if (isUnplaced && this.isElsewhere(unit)) return this.#wait.during(this.#recovery.doAgain(unit, transaction, to));
      const before = this.predictedStatus;
      if (to.status !== 'E' && !to.expectations.isMidCopy && (before !== 'I' || !leavesNoTrace(unit))) {
        const unconfirmed = toConfirm(unit, to);
        if (unconfirmed.length > 0 && flights.size > 0) return 'blocked';
        if (unconfirmed.length > 0) {
          // A rejected statement must fail the transaction, so the transaction has to be open first. The exception is a request that sets the transaction's modes.
          if (isUnplaced && !mustBeFirst(unit)) placeOn(transaction, to);
          return this.#wait.during(this.#confirm(unit, unconfirmed, to));
        }
      }
      if (isUnplaced) placeOn(transaction, to);
      unit.inTransaction = before !== 'I';
      this.noteHold(unit);
      const isRepeatable =
        before === 'I' ? to.role === 'replica' || unit.kind === 'extended' : transaction !== null && transaction.unrepeatable === null;
      const retry = isRepeatable && unit.complete && unit.bytes <= context.options.maxRetryBytes ? 'may-retry' : 'final';
      commit = pendingCommit(this.#parts, unit, to, before);
      if (commit !== null) learnPeer(to);
      if (before === 'T' && to.role === 'primary') learnTransactionId(this.#parts, unit, to, commit);
      flights.push(newFlight(unit, to, before, retry, performance.now(), because, commit));
      context.freshness.started(to.member);
      unit.attempts += 1;
      noteRoute(unit, { member: to.member, because });
      if (unit.statements.some(s => s.reason.code === 'whole-database')) {
        context.pools.closeIdle();
        context.databases.closeIdle();
        context.peers.tell({ kind: 'close-idle' });
      }
    }
    to.lastSession = servers;
    to.onlySession = to.codePath === null || to.onlySession === servers ? servers : null;
    to.codePath ??= pathOf(state.settings.current);
    if (this.#parts.evidence.facts.evidence?.namesRows && to.codePath !== pathOf(state.settings.current)) to.codePath = 'several';
    if (to.role === 'primary' && (mayWrite(unit) || mayWriteUnseen(unit)) && state.transaction?.hasGivenNumbers !== true)
      to.sequencesOf = servers;
    servers.sent();
    if (!servers.areLoggedInWith(state.settings.base)) unit.inserts = restoring(unit, this.predictedStatus, state.settings.base);
    const own = commit?.asked === 'after-statement' ? commit : null;
    sendUnit(unit, to, sending, own && (() => askTransactionId(to, 'at-once', id => (own.id = id))));
    to.out.flush();
    return 'served';
  }

  /** For a request that does more than read, checks before it runs that its prepared statements still have the result types described to the client. */
  async #confirm(unit: ClientUnit, statements: readonly PreparedStatement[], to: ServerConnection): Promise<void> {
    const { context, own, queue, sending, state } = this.#parts;
    try {
      const ahead = beforeSnapshot(unit, state);
      if (ahead !== null && ahead !== '') await to.ask(ahead);
      unit.invalid = await this.#wait.interruptible(
        confirm(statements, to, sending.texts),
        () => void to.cancel(context.options.connectTimeoutMs),
      );
      if (unit.invalid !== null) state.transaction?.forget('a statement of it could not be prepared');
    } catch (error) {
      if (to.lost) return;
      if (!(error instanceof StatementRefused) || to.status !== 'E') throw error;
      // The transaction has failed on its backend, where the client can still roll back to a savepoint.
      state.transaction?.forget('a statement of it could not be prepared');
      own.tell(unit, new RouterFailure(error.fields), 'E', to.parameters);
      queue.served(unit);
    }
  }

  /** Records how long the request waited for a primary, if it did. */
  noteHold(unit: ClientUnit): void {
    if (unit.heldAtMs === 0) return;
    observe(this.#parts.context.stats.holds, performance.now() - unit.heldAtMs);
    unit.heldAtMs = 0;
  }

  /** Sends further messages of a request that has already started on a backend. */
  continueOpen(unit: ClientUnit): Dispatch {
    const flight = this.#parts.flights.last;
    if (flight === undefined || flight.unit !== unit) return 'blocked';
    if (flight.from.role !== 'primary' && unit.demand !== 'replica' && flight.before === 'I' && !flight.failed)
      return this.split(unit, flight, reasonOf(unit));
    if (flight.answered && flight.from.role === 'primary') forgetSent(unit);
    flight.after = statusAfter(unit, flight.before);
    return this.send(unit, flight.from, '');
  }

  /** Splits a request that began with reads on a replica and continues with work for the primary. The replica's part is ended with a hidden Sync. Only the order of the responses connects the two parts. */
  split(unit: ClientUnit, flight: Flight, because: string): Dispatch {
    flight.split = true;
    for (const message of unit.messages.splice(0, unit.sent)) unit.bytes -= message.end - message.start;
    unit.sent = 0;
    unit.primaryBecause = because;
    const settle = (ok: boolean): void => {
      if (this.#loop.ended) return;
      this.#parts.flights.dropHead();
      this.#parts.context.freshness.abandoned(flight.from.member);
      if (flight.from.isMidRow) return this.#loop.end();
      unit.skipped = flight.failed && !flight.from.ending.farewell;
      if (!ok && !unit.skipped) this.#wait.fail(unit, readInterrupted());
      this.#loop.pump();
      this.#loop.flushClient();
    };
    flight.from.expect({ kind: 'sync', hidden: true, settle, rows: null });
    flight.from.out.add(frontend.SYNC);
    flight.from.out.flush();
    return 'blocked';
  }
}

/** Returns true if the request only reads, and neither prepares nor closes a statement. Its response can then be discarded in favour of an error. */
const leavesNoTrace = ({ demand, messages }: ClientUnit): boolean =>
  demand === 'replica' && messages.every(({ change }) => change === null);

function placeOn(transaction: OpenTransaction, on: ServerConnection): void {
  beginOn(transaction, on);
  transaction.on = on;
}
