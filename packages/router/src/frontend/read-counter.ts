// Finds the reads among the statements that a server has answered for a session, and counts each under its reason.
// Only responses that reach the client are counted, so a read that is retried or replayed counts once.

import {
  isClassificationCode,
  isCountedAsRead,
  type RouteReason,
  type RouteReasonCode,
} from '@understudy/core/routing';
import { isEndOfTransaction, type Statement, type StatementCacheEntry } from '@understudy/sql';
import { FrontendMessageType } from '@understudy/wire';
import type { BackendConnection } from '../backend/connection.ts';
import type { PoolUser } from '../pool/pool-users.ts';
import type { ClientMessage } from '../requests/client-request.ts';
import type { InFlightRequest } from '../state/in-flight-request.ts';
import type { SessionState } from '../state/session-state.ts';
import type { RouterCounters } from '../stats/counters.ts';

/** A server's response. The optional fields tell how far a failed request with several statements has run. */
export interface CountedResponse
  extends Pick<InFlightRequest, 'request' | 'failed'>,
    Partial<Pick<InFlightRequest, 'statusBefore' | 'commandCompleteCount' | 'bindCompleteCount'>> {
  readonly connection: Pick<BackendConnection, 'member' | 'role' | 'hasLeftRecovery'>;
}

export class SessionReadCounter {
  readonly #stats: RouterCounters;
  readonly #state: SessionState;
  readonly #user: PoolUser;
  /** Unlike `SessionState.transactionHasWritten`, this is true only after a statement that is known to write. */
  #hasWritten = false;

  constructor(stats: RouterCounters, state: SessionState, user: PoolUser) {
    this.#stats = stats;
    this.#state = state;
    this.#user = user;
  }

  /**
   * Counts the reads in `messages`, which belong to the response's request. Call this before the session's state is
   * updated with the response. A read that fails counts, but the statements that the server then skips do not.
   */
  count(
    response: CountedResponse,
    reason: RouteReason,
    messages: readonly ClientMessage[] = response.request.messages,
  ): void {
    const { request, connection, failed, statusBefore, commandCompleteCount = 0, bindCompleteCount = 1 } = response;
    if (failed && statusBefore === 'E') return;
    this.#hasWritten &&= this.#state.transactionHasWritten;
    const started = request.kind === 'query' ? commandCompleteCount + 1 : bindCompleteCount;
    let remaining = failed ? started : Number.POSITIVE_INFINITY;
    // Bind counts instead of Execute, which a client repeats to fetch more rows. The request's list of statements would
    // not do, because it omits the repetitions in a batch.
    for (const { type, statement } of messages) {
      if (type !== FrontendMessageType.bind && type !== FrontendMessageType.query) continue;
      const text = type === FrontendMessageType.bind ? statement?.classification : request.executedTexts.at(-1);
      if (text === undefined) continue;
      for (let index = 0; index < text.parsed.statements.length && remaining-- > 0; index++)
        this.#countStatement(text, index, connection, reason);
    }
  }

  #countStatement(
    text: StatementCacheEntry,
    index: number,
    from: CountedResponse['connection'],
    reason: RouteReason,
  ): void {
    const statement = text.parsed.statements[index]!;
    this.#stats.readRoutes.statements[from.role] += 1;
    if (from.role === 'primary')
      this.#hasWritten = !isEndOfTransaction(statement) && (this.#hasWritten || statement.facts.has('writes'));
    if (!isCountedAsRead(statement)) return;
    if (from.role === 'replica') return this.#stats.countRead(from.member, 'fresh-replica');
    const code = this.#findReasonForPrimary(text, statement, reason);
    this.#stats.countRead(from.member, code);
    this.#stats.readRoutes.offerExample(code, {
      fingerprint: text.fingerprint,
      index: text.binding?.order?.[index] ?? index,
      // The detail of any other reason may quote a server's error, and with it a value.
      detail: code === statement.reason.code ? statement.reason.detail : '',
      database: this.#user.database,
      user: this.#user.identity.user,
    });
  }

  /** Of several reasons, returns the one that would remain if the operator removed the others. */
  #findReasonForPrimary({ parsed }: StatementCacheEntry, statement: Statement, { code }: RouteReason): RouteReasonCode {
    if (this.#hasWritten) return 'write-transaction';
    if (this.#state.routerSettings.route === 'primary') return 'asked-for-primary';
    if (parsed.hints.route === 'primary' || this.#state.transaction?.hints.route === 'primary') return 'hint-primary';
    if (parsed.destination !== 'replica' && (statement.kind !== 'read' || statement.facts.has('needs-primary')))
      return statement.reason.code;
    return isClassificationCode(code) ? 'sent-with-others' : code;
  }
}
