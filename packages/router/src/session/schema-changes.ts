// Reports a session's DDL to the catalog caches of all routers when it commits. DDL that fails or is rolled back is not
// reported, because a report sends the reads of all clients to the primary until the catalog has been checked.
// The same holds for a statement that has changed no definition, which the backend's statistics show.

import { performance } from 'node:perf_hooks';
import {
  CATALOG_CHANGE_COUNT_QUERY,
  type DdlOutcome,
  mayChangeCatalog,
  mayDefineStatefulCode,
  PendingDdl,
  type SchemaChange,
  type Statement,
} from '@understudy/sql';
import type { TransactionStatus } from '@understudy/wire';
import { type BackendConnection } from '../backend/connection.ts';
import { DDL_QUIET_MS } from '../catalog/catalog-poller.ts';
import type { SessionComponents } from '../frontend/session-components.ts';
import { BATCH_THRESHOLD, type ClientRequest } from '../requests/client-request.ts';
import { describeRequest } from '../requests/description/describe-request.ts';
import { isRollbackOrRollbackTo } from '../requests/description/statements.ts';
import type { InFlightRequest } from '../state/in-flight-request.ts';
import { afterDatabaseCommand } from './database-commands.ts';

type Components = SessionComponents<'context' | 'database' | 'catalog' | 'client' | 'inFlight' | 'state'>;

const COMMITTED: DdlOutcome = { kind: 'committed', change: 'any' };

/** Reports the schema changes of one session. */
export class SchemaChangeTracker {
  readonly #components: Components;
  readonly #pending = new PendingDdl();
  /** A change that the last request may have committed. The client gets its ReadyForQuery after {@link confirm}. */
  unconfirmed: SchemaChange | null = null;
  /** The state of a function of the level `hidden-state` that the session has defined, and that no poll has read. */
  #unreadFunction: 'none' | 'defined' | 'may-have-run' = 'none';
  /** When the session last reported a change (monotonic clock), or null if it never has. */
  #announcedAtMs: number | null = null;
  /** True if a statement since then has changed what a library loads into a backend, as ALTER EXTENSION does. */
  #hasOutdatedBackends = false;

  constructor(components: Components) {
    this.#components = components;
  }

  /**
   * True during a burst: the session has just changed definitions, and no unread change can have defined code with
   * side effects. The session then works on the primary, and one reload and one audit follow for all its changes.
   */
  get isInBurst(): boolean {
    const { change } = this.#pending;
    const hasJustChanged =
      change !== null || (this.#announcedAtMs !== null && performance.now() - this.#announcedAtMs < DDL_QUIET_MS);
    return hasJustChanged && change !== 'any' && !this.#components.catalog.mayLackStatefulCode;
  }

  /** Returns true if a statement of the request may have run code that its own transaction has defined. */
  followsOwnDefinition({ statements }: ClientRequest): boolean {
    return (
      this.#pending.change === 'any' || (statements.length > 1 && statements.slice(0, -1).some(mayDefineStatefulCode))
    );
  }

  /**
   * Returns true if the session may have defined such a function, run it and removed it again, so that no catalog will
   * show what it did. Call this for each request that has completed on the primary.
   */
  hasRemovedCodeThatRan({ request, failed, statusBefore }: InFlightRequest): boolean {
    const { catalog, state } = this.#components;
    if (this.#unreadFunction !== 'none' && statusBefore === 'I' && state.awaitingCatalog === null && !catalog.isStale)
      this.#unreadFunction = 'none';
    for (const statement of request.statements) {
      const { kind, type, facts, catalogChange } = statement;
      if (this.#unreadFunction === 'may-have-run') {
        if (facts.has('may-remove-code') || (isRollbackOrRollbackTo(statement) && this.followsOwnDefinition(request)))
          return true;
      } else if (catalogChange === 'hidden-state') this.#unreadFunction = 'defined';
      else if (this.#unreadFunction === 'defined' && type !== 'ddl' && kind !== 'transaction')
        this.#unreadFunction = 'may-have-run';
    }
    return failed && this.#unreadFunction === 'may-have-run' && this.followsOwnDefinition(request);
  }

  /** Call this for each request of a transaction, on any server. `status` is the transaction status afterwards. */
  onCompleted(entry: InFlightRequest, status: TransactionStatus): void {
    const { catalog, client, inFlight } = this.#components;
    if (catalog.hasUnknownLibrary && mayCreateGlobalTemporaryTable(entry.request)) {
      this.#pending.record('any');
      this.#hasOutdatedBackends = true;
    }
    this.#follow(entry, status);
    if (this.unconfirmed === null) return;
    const causesPoll = this.unconfirmed === 'any' || !catalog.hasPostponedPoll;
    if (causesPoll && status === 'I' && inFlight.size === 0 && entry.connection.role === 'primary')
      client.setHeld(true);
    else void this.#announce(this.unconfirmed);
  }

  /** Asks the idle backend whether it has changed the catalog, and reports the change unless the answer is no. */
  async confirm(connection: BackendConnection, change: SchemaChange): Promise<void> {
    const { client, catalog } = this.#components;
    const rows = await connection.query(CATALOG_CHANGE_COUNT_QUERY).catch(() => null);
    const count = rows?.[0]?.[0] ?? null;
    if (catalog.recordChangeCount(count && `${connection.member} ${count}`, change)) await this.#announce(change);
    this.unconfirmed = null;
    client.setHeld(false);
  }

  #follow(entry: InFlightRequest, status: TransactionStatus): void {
    const { request, failed, statusBefore, commandCompleteCount } = entry;
    if ((failed || entry.hasCommitTag) && mayHaveCommittedUnseen(entry, status)) {
      this.#report(COMMITTED);
      for (const statement of request.statements.filter(mayChangeCatalog)) this.#pending.apply(statement, false);
    }
    if (failed && !hasOneResultPerStatement(request)) return this.#onFailedAtUnknownStatement(entry, status);
    const completed = failed ? request.statements.slice(0, commandCompleteCount) : request.statements;
    // `statusBefore` of a pipelined request assumes that its predecessors succeed, so this errs towards a commit.
    for (let i = 0; i < completed.length; i++) this.#onStatement(completed[i]!, i === 0 && statusBefore === 'E');
    if (status !== 'I') return;
    this.#report(this.#pending.endTransaction(!failed));
  }

  #onStatement(statement: Statement, isAborted: boolean): void {
    const { context } = this.#components;
    this.#report(this.#pending.apply(statement, isAborted));
    afterDatabaseCommand(this.#components, statement);
    this.#hasOutdatedBackends ||= statement.facts.has('updates-extension');
    if (statement.kind === 'utility' && statement.vacuum) context.positions.recordSchemaChange();
    if (statement.kind !== 'transaction' || statement.control.kind !== 'commit-prepared') return;
    if (context.databases.preparedTransactionHasDdl(statement.control.name)) this.#report(COMMITTED);
  }

  /** Assumes that all DDL ran, that any transaction control committed it, and that it is also still pending. */
  #onFailedAtUnknownStatement({ request, hasCompletedStatement }: InFlightRequest, status: TransactionStatus): void {
    const { statements } = request;
    const hasTransactionControl = hasCompletedStatement && statements.some(({ kind }) => kind === 'transaction');
    if (hasTransactionControl) {
      for (const statement of statements) this.#onStatement(statement, false);
      this.#report(this.#pending.endTransaction(true));
      for (const statement of statements.filter(mayChangeCatalog)) this.#pending.apply(statement, false);
    }
    if (status === 'I') this.#pending.endTransaction(false);
  }

  async #announce(committed: SchemaChange): Promise<void> {
    const { context, database, catalog } = this.#components;
    const change = catalog.lookup.hasEventTriggers ? 'any' : committed;
    this.unconfirmed = null;
    this.#announcedAtMs = performance.now();
    context.positions.recordSchemaChange();
    context.databases.onSchemaChange(database, change);
    const sent = [context.peers.broadcast({ kind: 'definition-changed', database, change })];
    if (this.#hasOutdatedBackends) {
      this.#hasOutdatedBackends = false;
      context.pools.replaceConnections(database);
      sent.push(context.peers.broadcast({ kind: 'extension-updated', database }));
    }
    await Promise.all(sent);
  }

  #report(outcome: DdlOutcome): void {
    if (outcome.kind === 'none') return;
    const { databases, peers } = this.#components.context;
    if (outcome.kind === 'committed')
      this.unconfirmed = (this.unconfirmed ?? outcome.change) === outcome.change ? outcome.change : 'any';
    else if (databases.recordPreparedTransaction(outcome.name, outcome.hasDdl))
      void peers.broadcast({ kind: 'prepared', name: outcome.name, hasChangedCatalog: outcome.hasDdl });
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

/** An unknown text may contain COMMIT. Outside a transaction, it or a DO block may commit before it fails. */
function mayHaveCommittedUnseen(
  { request, hasCommitTag, hasRunNothing }: InFlightRequest,
  status: TransactionStatus,
): boolean {
  const { hasUnknownText, mayCommitInternally } = describeRequest(request);
  return hasCommitTag
    ? hasUnknownText
    : status === 'I' && !hasRunNothing && mayCommitInternally && request.statements.some(mayChangeCatalog);
}

/**
 * pgtt turns this statement into the creation of a shared template, which only later backends know to be one. It also
 * accepts the word GLOBAL in a comment, and no parse tree has that word.
 */
const mayCreateGlobalTemporaryTable = ({ effects, messages }: ClientRequest): boolean =>
  effects.some(({ kind }) => kind === 'temporary-object') &&
  messages.some(({ chunk, start, end }) => /\bglobal\W+temp/i.test(chunk.toString('latin1', start, end)));
