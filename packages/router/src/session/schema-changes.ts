// Reports a session's DDL to the catalog caches of all workers when it commits. DDL that fails or is rolled back is not
// reported, because a report sends the reads of all clients to the primary until the catalog has been checked.

import { type DdlOutcome, mayChangeCatalog, PendingDdl, type Statement } from '@understudy/core/sql';
import type { TransactionStatus } from '@understudy/wire';
import type { SessionComponents } from '../frontend/session-components.ts';
import { BATCH_THRESHOLD, type ClientRequest } from '../requests/client-request.ts';
import { describeRequest } from '../requests/description/describe-request.ts';
import type { InFlightRequest } from '../state/in-flight-request.ts';
import { afterDatabaseCommand } from './database-commands.ts';

type Components = SessionComponents<'context' | 'database' | 'catalog'>;

const COMMITTED: DdlOutcome = { kind: 'committed', change: 'any' };

/** Reports the schema changes of one session. */
export class SchemaChangeTracker {
  readonly #components: Components;
  readonly #pending = new PendingDdl();

  constructor(components: Components) {
    this.#components = components;
  }

  /** Call this for each request of a transaction, on any server. `status` is the transaction status afterwards. */
  onCompleted(entry: InFlightRequest, status: TransactionStatus): void {
    const { request, failed, statusBefore, commandCompleteCount } = entry;
    if (failed && !hasOneResultPerStatement(request)) return this.#onFailedAtUnknownStatement(entry, status);
    const completed = failed ? request.statements.slice(0, commandCompleteCount) : request.statements;
    // `statusBefore` of a pipelined request assumes that its predecessors succeed, so this errs towards a commit.
    for (let i = 0; i < completed.length; i++) this.#onStatement(completed[i]!, i === 0 && statusBefore === 'E');
    if (status !== 'I') return;
    this.#report(this.#pending.endTransaction(!failed));
    if (failed && mayHaveCommittedInDoBlock(request)) this.#report(COMMITTED);
  }

  #onStatement(statement: Statement, isAborted: boolean): void {
    const { context } = this.#components;
    this.#report(this.#pending.apply(statement, isAborted));
    afterDatabaseCommand(context, statement);
    if (statement.kind !== 'transaction' || statement.control.kind !== 'commit-prepared') return;
    if (context.databases.preparedTransactionHasDdl(statement.control.name)) this.#report(COMMITTED);
  }

  /** Assumes that all DDL ran, that any transaction control committed it, and that it is also still pending. */
  #onFailedAtUnknownStatement({ request, hasCompletedStatement }: InFlightRequest, status: TransactionStatus): void {
    const { statements } = request;
    const hasTransactionControl = hasCompletedStatement && statements.some(({ kind }) => kind === 'transaction');
    if (hasTransactionControl || mayHaveCommittedInDoBlock(request)) {
      for (const statement of statements) this.#onStatement(statement, false);
      this.#report(this.#pending.endTransaction(true));
      for (const statement of statements.filter(mayChangeCatalog)) this.#pending.apply(statement, false);
    }
    if (status === 'I') this.#pending.endTransaction(false);
  }

  #report(outcome: DdlOutcome): void {
    if (outcome.kind === 'none') return;
    const { context, database, catalog } = this.#components;
    const { databases, peers } = context;
    if (outcome.kind === 'committed') {
      const change = catalog.lookup.snapshot?.hasEventTriggers === false ? outcome.change : 'any';
      context.positions.recordSchemaChange();
      databases.onSchemaChange(database, change);
      peers.broadcast({ kind: 'definition-changed', database, change });
    } else if (databases.recordPreparedTransaction(outcome.name, outcome.hasDdl))
      peers.broadcast({ kind: 'prepared', name: outcome.name, hasChangedCatalog: outcome.hasDdl });
  }
}

/**
 * Returns true if the number of CommandComplete messages tells which statement failed. A large batch does not list its
 * repeated statements, and a portal that is read in parts may never complete.
 */
const hasOneResultPerStatement = (request: ClientRequest): boolean =>
  request.kind === 'query' ||
  (request.executedTexts.length < BATCH_THRESHOLD &&
    !request.runsUnknownSql &&
    !request.isTruncated &&
    !describeRequest(request).mayFetchFromPortalLater);

/** Returns true if the request has a DO block that may have committed part of its work before it failed. */
const mayHaveCommittedInDoBlock = ({ executedTexts }: ClientRequest): boolean =>
  executedTexts.some(
    ({ parsed, fingerprint }) =>
      parsed.reason.code === 'do-block' && /commit|call/i.test(Buffer.from(fingerprint).toString('latin1')),
  );
