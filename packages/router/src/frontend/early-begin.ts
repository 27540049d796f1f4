// Spares a transaction the verification of its reads (replay/verify-reads.ts), by sending its BEGIN to the primary
// ahead of them. The BEGIN runs on a connection that the session reserves, while the reads still run on replicas.
//
// That costs the primary a little, so it is done only before a read that is new or expensive, that a write usually
// follows, or that has preceded a use of the time, and for any transaction that has been open for a second.

import { performance } from 'node:perf_hooks';
import { setTimeout as sleep } from 'node:timers/promises';
import { type CheckoutRequest, decideCheckout, routeReason } from '@understudy/core/routing';
import { type StatementRunStats } from '@understudy/sql';
import { runResetStep } from '../backend/apply-settings.ts';
import { BackendConnection } from '../backend/connection.ts';
import { append, EMPTY_LIST } from '../backend/deque.ts';
import { CatalogCache } from '../catalog/catalog-cache.ts';
import { ANY_LANE_READ } from '../lanes/lane-checkout.ts';
import { type ClientRequest } from '../requests/client-request.ts';
import { describeRequest } from '../requests/description/describe-request.ts';
import { namesTransactionTime } from '../requests/description/transaction-time.ts';
import { describeSessionForCheckout } from '../state/checkout-facts.ts';
import { type OpenTransaction } from '../state/open-transaction.ts';
import { type SessionState } from '../state/session-state.ts';
import { SessionBackends } from './session-backends.ts';
import { type SessionContext } from './session-context.ts';

interface Components {
  readonly context: SessionContext;
  readonly catalog: CatalogCache;
  readonly state: SessionState;
  readonly backends: Readonly<SessionBackends>;
}

/** A read counts as new until this many of its transactions have ended. */
const NEW_READ_RUNS = 3;
/** After a statement that names the time has followed a read, the read is protected for this many runs. */
const PROTECTED_RUNS = 1_000;
/** A write adds this much to the score of each earlier read, and each run subtracts one. */
const WRITE_SCORE = 3;
const MIN_WRITE_SCORE = 6;
/** The score must outlast the runs of many transactions that have yet to write. */
const MAX_WRITE_SCORE = 256;
/** A second run of a slower read would cost the primary more than a BEGIN. */
const MAX_VERIFIED_READ_MS = 50;
const MAX_UNPROTECTED_MS = 1_000;
/** A read waits this long for the primary's answer to the BEGIN. */
const BEGIN_TIMEOUT_MS = 1_000;
const MAX_REMEMBERED_READS = 16;

/** The reads of one transaction before it has needed the primary, and its BEGIN there. */
interface LeadingReads {
  readonly transaction: OpenTransaction;
  readonly startedAtMs: number;
  statements: readonly StatementRunStats[];
  /** The BEGIN is attempted once. */
  hasTried: boolean;
  hasWritten: boolean;
  /** True if a write or the time is expected. Otherwise the BEGIN gives way to clients that wait for a connection. */
  keepsConnection: boolean;
}

/** Begins a session's transactions on the primary ahead of their first statement there. */
export class EarlyBegin {
  readonly #components: Components;
  #reads: LeadingReads | null = null;
  /** True if the last transaction that began with a read has not written. This stands in for a new read's score. */
  #hasOnlyRead = false;

  constructor(components: Components) {
    this.#components = components;
  }

  /**
   * Call this before a transaction's read goes to a replica. Returns null if it may. Otherwise the caller dispatches
   * the read again after the promise, and the read may then need the primary.
   */
  beforeRead(request: ClientRequest, transaction: OpenTransaction): Promise<void> | null {
    const begun = this.#beginIfExpected(request, transaction);
    if (begun === null && this.#components.backends.reserved === null)
      transaction.leading.recordUnprotectedRead(request);
    return begun;
  }

  /** Has the BEGIN precede this read from now on. */
  protect({ texts }: ClientRequest): void {
    for (const { runStats } of texts) runStats.precedesTimeUntilRun = Number.POSITIVE_INFINITY;
  }

  #beginIfExpected(request: ClientRequest, transaction: OpenTransaction): Promise<void> | null {
    const statement = request.texts[0]?.runStats;
    if (statement === undefined) return null;
    if (this.#reads?.transaction !== transaction) this.end();
    const startedAtMs = request.arrivedAtMs;
    const reads = (this.#reads ??= {
      transaction,
      startedAtMs,
      statements: EMPTY_LIST,
      hasTried: false,
      hasWritten: false,
      keepsConnection: false,
    });
    const isFull = reads.statements.length >= MAX_REMEMBERED_READS;
    if (reads.statements.includes(statement) || (isFull && statement.precedesTimeUntilRun !== Infinity)) return null;
    reads.statements = append(reads.statements, statement);
    const { context, state, backends } = this.#components;
    const precedesTime = ++statement.leadingRunCount <= statement.precedesTimeUntilRun;
    const isNew = statement.endedLeadingRunCount < NEW_READ_RUNS;
    const precedesWrite = statement.leadsToWriteScore >= MIN_WRITE_SCORE;
    statement.leadsToWriteScore = Math.max(0, statement.leadsToWriteScore - 1);
    const { primaryAnswers } = context.positions.view.outage;
    const mayPrecedeWrite = isNew && !this.#hasOnlyRead && state.isTransactionWritable;
    const isNeeded = (precedesTime || precedesWrite || mayPrecedeWrite) && primaryAnswers;
    const isUseful = isNew || statement.meanDurationMs > MAX_VERIFIED_READ_MS;
    reads.keepsConnection ||= isNeeded && (precedesTime || precedesWrite);
    if (backends.reserved !== null || (!isNeeded && (reads.hasTried || !isUseful))) return null;
    const begun = Promise.race([this.#begin(reads), sleep(BEGIN_TIMEOUT_MS, undefined, { ref: false })]);
    const primary = backends.getPrimaryPool()?.key.server;
    return (primary ? context.lookupServers.unlessAvoided(primary, begun).catch(() => undefined) : begun).then(() => {
      // A read that only expects a write returns to the replicas if the primary does not answer.
      const reason = routeReason(precedesTime ? 'transaction-time' : 'transaction-will-write');
      if (isNeeded && backends.reserved === null) request.progress.recordAttempt({ kind: 'needs-primary', reason });
    });
  }

  /** Call this before each request goes to the primary. Gives the session the connection that has the BEGIN, if any. */
  beforePrimary(request: ClientRequest): void {
    const reads = this.#reads;
    const { state, backends } = this.#components;
    if (reads?.transaction !== state.transaction) return this.end();
    if (namesTransactionTime(request)) {
      for (const each of reads.statements)
        each.precedesTimeUntilRun = Math.max(each.precedesTimeUntilRun, each.leadingRunCount + PROTECTED_RUNS);
      reads.transaction.recordTimeAfterReads();
    }
    if (!reads.hasWritten && describeRequest(request).mayWrite) {
      reads.hasWritten = true;
      for (const each of reads.statements)
        each.leadsToWriteScore = Math.min(MAX_WRITE_SCORE, each.leadsToWriteScore + WRITE_SCORE);
    }
    reads.hasTried = true;
    const { reserved } = backends;
    if (reserved === null) return;
    if (backends.primary === null && this.#isCurrent(reserved)) backends.attach(reserved);
    else backends.release(reserved);
  }

  /** Call this several times a second. */
  sweep(): void {
    const reads = this.#reads;
    const { state, backends } = this.#components;
    if (reads?.transaction !== state.transaction) return this.end();
    const { reserved } = backends;
    if (reserved !== null && ((!reads.keepsConnection && reserved.pool?.isExhausted) || !this.#isCurrent(reserved)))
      backends.release(reserved);
    else if (performance.now() - reads.startedAtMs >= MAX_UNPROTECTED_MS) void this.#begin(reads);
  }

  /** Call this when the transaction or the session has ended. The pool rolls an unused BEGIN back. */
  end(): void {
    if (this.#reads === null) return;
    const { backends } = this.#components;
    if (backends.primary?.hasEarlyBegin) backends.release(backends.primary);
    if (backends.reserved !== null) backends.release(backends.reserved);
    this.#hasOnlyRead = !this.#reads.hasWritten;
    for (const each of this.#reads.statements) each.endedLeadingRunCount += 1;
    this.#reads = null;
  }

  #isCurrent({ isLost, term, pool }: BackendConnection): boolean {
    const { context, backends } = this.#components;
    const { topology } = context.topologyTracker;
    return !isLost && term === topology.term && pool === backends.getPrimaryPool();
  }

  /** Never rejects. A session that keeps a connection of its own could not use a second one. */
  async #begin(reads: LeadingReads): Promise<void> {
    const { context, state, backends, catalog } = this.#components;
    const pool = backends.getPrimaryPool();
    if (reads.hasTried || !pool?.canSpareForOptionalWork || backends.primary !== null) return;
    if (context.positions.view.outage.avoidsPrimary) return;
    reads.hasTried = true;
    const session = { ...describeSessionForCheckout(state, backends), hasBackendTransaction: false };
    const decide = (each: BackendConnection) => decideCheckout(each, session, ANY_WRITE, catalog.lookup.snapshot);
    const settings = state.settings.current;
    const accepts = (each: BackendConnection): boolean => decide(each).kind !== 'replace';
    const criteria = { accepts, settings, session: backends };
    let connection: BackendConnection | undefined;
    try {
      connection = pool.tryAcquire(criteria) ?? (await pool.acquire(criteria).connection);
      backends.disownOnce(connection);
      for (let next = decide(connection); next.kind === 'reset'; next = decide(connection)) {
        await runResetStep(connection, next.step, backends, settings);
      }
      await connection.beginEarly(reads.transaction.getBeginStatements('primary').join('; '));
      if (reads === this.#reads && !reads.transaction.hasBeenOnPrimary) backends.reserve(connection);
      else pool.release(connection);
    } catch (error) {
      connection?.destroy(error as Error);
    }
  }
}

const ANY_WRITE: CheckoutRequest = { ...ANY_LANE_READ, mayWrite: true, allowsEarlierStatement: true };
