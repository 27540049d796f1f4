// Records a client's open transaction: its modes, its requests and a digest of each response. With this record the
// transaction can be replayed on another server after a failover, or when it must leave a replica.

import type { LostServerRun, RouteReason } from '@understudy/core/routing';
import {
  buildBeginStatements,
  mayDefineStatefulCode,
  mergeTransactionModes,
  type RoutingHints,
  type StatementCacheEntry,
  type TransactionModes,
  UNSPECIFIED_TRANSACTION_MODES,
} from '@understudy/sql';
import type { BackendConnection } from '../backend/connection.ts';
import { append, EMPTY_LIST } from '../backend/deque.ts';
import type { ReportedParameters } from '../backend/reported-parameters.ts';
import { type RouterFailure } from '../errors.ts';
import type { ReplicaRead } from '../freshness/commit-visibility.ts';
import type { ReplicaRun } from '../freshness/replica-poll.ts';
import { type ClientRequest, withoutLargeMessages } from '../requests/client-request.ts';
import { describeRequest } from '../requests/description/describe-request.ts';
import { mayReachOutside } from '../requests/description/outcomes.ts';
import { type RequestDescription } from '../requests/description/request-description.ts';
import { updateOpenReads } from '../requests/open-reads.ts';
import { analyzesQuery } from '../requests/prepare.ts';
import { isRepeatableUnseen } from '../requests/repeat-setup.ts';
import { LeadingRequests } from './leading-requests.ts';

/** Limits on the record of a transaction. A larger transaction cannot be replayed. */
const MAX_RECORDED_REQUESTS = 1_000;
const MAX_RECORDED_BYTES = 1024 * 1024;
/** Beyond this many `unrecordedRequests`, a transaction counts as having had effects outside the database. */
const MAX_UNRECORDED_REQUESTS = 100;
/** A transaction with more savepoint and setting commands than this stays on its server, so they run only once. */
const MAX_SETUP_REQUESTS = 100;
const MAX_SETUP_BYTES = 64 * 1024;
/**
 * Size limit for a response that gets a digest. A transaction with a longer response cannot be replayed, because
 * fetching that response again would take longer than a client is willing to wait.
 */
export const MAX_DIGESTED_RESPONSE_BYTES: number = 4 * 1024 * 1024;
/** Maximum size of the rows kept from an INSERT … RETURNING. */
export const MAX_INSERT_RETURNING_BYTES: number = 16 * 1024;

/** A completed request of the transaction, with a summary of the response that the client received. */
export interface RecordedRequest {
  readonly request: ClientRequest;
  /** Checksum of the response; see `ResponseDigest`. */
  readonly digest: string;
  /** Rows returned by an INSERT, if they were kept; see replay/sequence-values.ts. */
  readonly returnedRows: readonly Buffer[];
  /**
   * True if the transaction had already failed before this request. A replay may not repeat that failure, for example
   * if the router itself raised the error. The router must therefore put the replayed transaction into the failed state
   * explicitly.
   */
  readonly ranInFailedTransaction: boolean;
}

/** What is known about the loss of a transaction's connection. */
interface TransactionLoss {
  readonly run: LostServerRun;
  /** If a replica's agent has terminated the backend: the error in case the transaction cannot continue. */
  readonly cancellation: RouterFailure | null;
  /** True if the COMMIT was in flight, and the transaction seemed to have only read. */
  readonly hasUntrackedCommit: boolean;
  /** The requests that may have changed session state, and whose changes were not read back from the backend. */
  readonly unauditedRequests: readonly ClientRequest[];
}

/**
 * Where a transaction is. Only the `become…` methods change that:
 *
 *     deferred, detached, lost --becomeOpen-----> on-replica, on-primary
 *     on-replica, on-primary ----becomeDetached-> detached, or deferred if it has left nothing there
 *     on-replica, on-primary ----becomeLost-----> lost
 */
type TransactionPlace =
  /** A BEGIN on any server opens the transaction. Until then, its plain reads can run in autocommit mode. */
  | { readonly kind: 'deferred' }
  | { readonly kind: 'on-replica'; readonly connection: BackendConnection }
  /** `id` is the xid8 in decimal. It is undefined until the router asks for it, and then null until there is one. */
  | { readonly kind: 'on-primary'; readonly connection: BackendConnection; readonly id?: string | null }
  /** The router has taken the transaction off its server. A replay opens it again. See `fetchSnapshot`. */
  | { readonly kind: 'detached'; readonly snapshot: Promise<string | null> | null }
  /** `decideContinuity` decides whether a replay may open the transaction again. */
  | { readonly kind: 'lost'; readonly loss: TransactionLoss };

const DEFERRED: TransactionPlace = { kind: 'deferred' };
const NO_READS: ReadonlySet<string> = new Set();

class Transaction {
  place: TransactionPlace = DEFERRED;
  /** Null unless the transaction is open on a server. */
  connection: BackendConnection | null = null;
  /**
   * The modes that the client declared. Null if BEGIN arrived in the same request as other statements; that request is
   * then the first recorded request.
   */
  modes: TransactionModes | null;
  /** Routing hints from the SQL text that began the transaction. */
  readonly hints: RoutingHints;
  /**
   * Modes inherited through AND CHAIN from the previous transaction, or null if they are unknown. PostgreSQL reverts
   * the modes set by BEGIN or SET TRANSACTION when the transaction fails, but keeps the inherited modes.
   */
  readonly inheritedModes: TransactionModes | null;
  /** True if the transaction has run on a primary, where it may have had non-transactional effects. */
  hasBeenOnPrimary = false;
  /** True if the transaction has run a query, and so has taken a snapshot. SET, SHOW and the like do not count. */
  hasRunQuery = false;
  /** Why the transaction cannot be replayed, or null if it can. */
  replayDisabledReason: string | null = null;
  /**
   * True if all that the transaction has left on a server is a few savepoints and settings. It can then leave that
   * server at any time, and a replay restores it exactly.
   */
  hasOnlySetup = true;
  /**
   * The state of the unnamed portal. `recorded` means that a recorded request bound it, so a replay restores it.
   * `suspended` means that a leading read bound it on a replica, and `finished` that it has ended.
   */
  unnamedPortal: 'recorded' | 'suspended' | 'finished' = 'recorded';
  /** Why the transaction went to the primary. Null before that. */
  primaryReason: RouteReason | null = null;
  /** The latest read on each replica that may have shown rows which the primary does not show yet. */
  replicaReads: readonly ReplicaRead[] = EMPTY_LIST;
  /** The parameters that the client had when the router answered its BEGIN. Null if a server answered it. */
  parametersAtBegin: ReportedParameters | null = null;
  /** True if each recorded request has succeeded, and `isRepeatableUnseen`. */
  needsNoComparison = true;
  /** Why the transaction must not write: it may have read a commit that the primary lacks. Null if it may. */
  reasonToRefuseWrites: string | null = null;
  /**
   * True if a replay reused sequence values that another server generated. currval() on the current backend does not
   * return those values.
   */
  hasReusedSequenceValues = false;
  /**
   * Set if reads ran on a primary before the first write: the classifier's generation for the first of them, and the
   * time at which the last one completed (monotonic clock). See `replay/unnoticed-writes.ts`.
   */
  leadingPrimaryReads: { readonly generation: number; readonly lastAtMs: number } | null = null;
  /** True if the transaction may have changed a setting, so that its reads could give other results outside it. */
  mayHaveChangedSettings = false;
  /** See `RequestDescription.explicitLocks`. */
  explicitLocks: RequestDescription['explicitLocks'] = null;
  /** True if a statement has named the time after reads that a replay would not repeat. */
  hasTimeAfterReads = false;
  readonly leading: Readonly<LeadingRequests> = new LeadingRequests();
  #isolationOverride: TransactionModes['isolation'] = null;
  recordedRequests: readonly RecordedRequest[] = EMPTY_LIST;
  /**
   * Once replay is disabled, the requests that may have had effects outside the database. A newer catalog can still
   * rule that out. Null if there are too many.
   */
  unrecordedRequests: readonly ClientRequest[] | null = EMPTY_LIST;
  #recordedBytes = 0;
  #hasFailed = false;
  /** See {@link updateOpenReads}. Null once the transaction has done anything besides reads and `#setupRequests`. */
  #openReads: ReadonlySet<string> | null = NO_READS;
  #setupRequests: readonly RecordedRequest[] = EMPTY_LIST;
  #onChange: (() => void) | undefined;

  constructor(modes: TransactionModes | null, hints: RoutingHints, inheritedModes: TransactionModes | null) {
    this.modes = modes;
    this.hints = hints;
    this.inheritedModes = inheritedModes;
  }

  /** Has `onChange` called whenever the place, the modes or `hasOnlySetup` may have changed. */
  watch(onChange: () => void): void {
    this.#onChange = onChange;
  }

  #move(place: TransactionPlace): void {
    this.place = place;
    this.connection = 'connection' in place ? place.connection : null;
    this.#onChange?.();
  }

  becomeOpen(connection: BackendConnection): void {
    if (connection === this.connection) return;
    this.#move({ kind: connection.role === 'primary' ? 'on-primary' : 'on-replica', connection });
    this.hasBeenOnPrimary ||= connection.role === 'primary';
  }

  /** The session rolls back what the connection still has. */
  becomeDetached(snapshot: Promise<string | null> | null = null): void {
    this.#move(this.hasOnlySetup && this.recordedRequests.length === 0 ? DEFERRED : { kind: 'detached', snapshot });
  }

  /** Like {@link becomeDetached}, for a transaction that has only setup, and so has had no effect even on a primary. */
  restart(): void {
    this.becomeDetached();
    this.hasBeenOnPrimary = false;
  }

  /** True if the transaction has run only setup and plain reads, none of which has failed. */
  get hasOnlySetupAndReads(): boolean {
    if (this.replayDisabledReason !== null || this.unnamedPortal === 'suspended' || this.#hasFailed) return false;
    const descriptions = this.recordedRequests.map(({ request }) => describeRequest(request));
    return descriptions.every(({ isSetup, isPlainRead }) => isSetup || isPlainRead);
  }

  /**
   * Lets a transaction that has only setup, or {@link hasOnlySetupAndReads} at READ COMMITTED, read on replicas again.
   * The session gives up its connection to the primary.
   */
  leavePrimary(): void {
    this.recordedRequests = this.recordedRequests.filter(({ request }) => describeRequest(request).isSetup);
    this.#recordedBytes = this.recordedRequests.reduce((sum, { request }) => sum + request.bytes, 0);
    this.hasOnlySetup = true;
    if (this.hasBeenOnPrimary) this.restart();
    else this.#onChange?.();
    this.primaryReason = this.leadingPrimaryReads = null;
  }

  /** Records a read that may have missed acknowledged commits. */
  recordStaleRead(): void {
    this.reasonToRefuseWrites ??= 'it has read on a replica while there was no primary, and may have missed commits';
  }

  /** Returns true if `hasOnlySetup` will still hold after a setup request of this size. */
  hasRoomForSetup(bytes: number): boolean {
    return (
      this.hasOnlySetup &&
      this.recordedRequests.length + 1 < MAX_SETUP_REQUESTS &&
      this.#recordedBytes + bytes < MAX_SETUP_BYTES
    );
  }

  becomeLost(loss: TransactionLoss): void {
    this.#move({ kind: 'lost', loss });
  }

  /** Null unless the transaction is lost. */
  get loss(): TransactionLoss | null {
    return this.place.kind === 'lost' ? this.place.loss : null;
  }

  /** Records that the primary was asked for the transaction's ID. Returns the function that takes the answer. */
  awaitId(): (id: string | null) => void {
    const place = { kind: 'on-primary' as const, connection: this.connection!, id: null as string | null };
    this.place = place;
    return id => void (place.id = id);
  }

  recordTimeAfterReads(): void {
    this.hasTimeAfterReads = true;
  }

  recordRouteToPrimary(reason: RouteReason): void {
    this.primaryReason ??= reason;
  }

  recordParametersAtBegin(parameters: ReportedParameters): void {
    this.parametersAtBegin ??= parameters;
  }

  recordReplicaRead(read: ReplicaRead): void {
    let reads: readonly ReplicaRead[] = [read];
    for (const earlier of this.replicaReads) if (earlier.replica !== read.replica) reads = append(reads, earlier);
    this.replicaReads = reads;
  }

  /** Records that the primary shows all that the replicas have shown. */
  confirmReplicaReads(): void {
    this.replicaReads = [];
  }

  /** `failure` is null if the primary shows all that the replica has shown. */
  recordConfirmation(replica: ReplicaRun, failure: string | null): void {
    this.reasonToRefuseWrites ??= failure;
    this.replicaReads = this.replicaReads.filter(read => read.replica !== replica);
  }

  recordLeadingPrimaryRead(generation: number, nowMs: number): void {
    this.leadingPrimaryReads = { generation: this.leadingPrimaryReads?.generation ?? generation, lastAtMs: nowMs };
  }

  recordReplay({ reusesSequenceValues }: { readonly reusesSequenceValues: boolean }): void {
    this.hasReusedSequenceValues = reusesSequenceValues;
  }

  recordUnnamedPortal(state: Transaction['unnamedPortal']): void {
    this.unnamedPortal = state;
  }

  /** Applies a SET TRANSACTION that precedes all other statements. */
  applySetTransaction(modes: TransactionModes): void {
    if (this.modes !== null) this.modes = mergeTransactionModes(this.modes, modes);
    this.#onChange?.();
  }

  /** Returns the statements that begin the transaction. Empty if the first recorded request contains the BEGIN. */
  getBeginStatements(server: 'primary' | 'replica'): readonly string[] {
    if (this.modes === null) return [];
    // A standby refuses READ WRITE. The transaction moves to the primary before it writes.
    const forServer = (modes: TransactionModes): TransactionModes =>
      server === 'replica' && modes.readOnly === false ? { ...modes, readOnly: null } : modes;
    return buildBeginStatements(forServer(this.modes), forServer(this.inheritedModes ?? UNSPECIFIED_TRANSACTION_MODES));
  }

  /** The isolation level that was set last. Null means the session's default. */
  get isolation(): TransactionModes['isolation'] {
    return this.#isolationOverride ?? this.modes?.isolation ?? null;
  }

  /** Records a completed request. `digest` is null if the response was too long. */
  record(
    request: ClientRequest,
    digest: string | null,
    returnedRows: readonly Buffer[] = [],
    ranInFailedTransaction: boolean = false,
  ): void {
    const description = describeRequest(request);
    this.mayHaveChangedSettings ||= description.mayChangeSettings;
    const { mayWrite, isPlainRead, isSetup, hasRollback, mustRunBeforeFirstSnapshot } = description;
    const isLeading = isPlainRead || (isSetup && !mustRunBeforeFirstSnapshot);
    if (mayWrite) this.leading.close();
    else if (isLeading && (!ranInFailedTransaction || hasRollback))
      this.leading.add(request, digest, isPlainRead ? 'other-read' : 'setup');
    if (this.hasBeenOnPrimary && this.explicitLocks !== 'unverifiable')
      this.explicitLocks = description.explicitLocks ?? this.explicitLocks;
    this.#recordedBytes += returnedRows.reduce((sum, { length }) => sum + length, request.bytes);
    if (digest === null) this.disableReplay('one of its answers was too long');
    else if (this.recordedRequests.length >= MAX_RECORDED_REQUESTS || this.#recordedBytes > MAX_RECORDED_BYTES)
      this.disableReplay('it has done too much');
    if (digest === null || this.replayDisabledReason !== null) return this.#keepIfItMayReachOutside(request);
    this.recordedRequests = append(this.recordedRequests, { request, digest, returnedRows, ranInFailedTransaction });
    this.hasOnlySetup &&=
      this.recordedRequests.length < MAX_SETUP_REQUESTS && this.#recordedBytes < MAX_SETUP_BYTES && description.isSetup;
    this.#onChange?.();
  }

  /** Records a call of set_config() that has succeeded outside the transaction, which is on no server. */
  recordStandaloneSetup(request: ClientRequest, digest: string): void {
    this.record(request, digest);
    this.trackOpenReads(request, 'done');
    this.becomeDetached();
  }

  /** True if a cursor or portal is known to have rows left. */
  get hasOpenReads(): boolean {
    return (this.#openReads?.size ?? 0) > 0;
  }

  /** Call this after {@link record}. */
  trackOpenReads(request: ClientRequest, outcome: 'done' | 'suspended' | 'failed'): void {
    const recorded = this.recordedRequests.at(-1);
    this.#hasFailed ||= outcome === 'failed';
    this.needsNoComparison &&=
      this.hasOnlySetup && outcome !== 'failed' && !recorded?.ranInFailedTransaction && isRepeatableUnseen(request);
    if (this.#openReads === null || outcome === 'failed' || this.hasBeenOnPrimary) this.#openReads = null;
    else if (recorded?.request === request && describeRequest(request).isSetup)
      this.#setupRequests = append(this.#setupRequests, recorded);
    else this.#openReads = updateOpenReads(this.#openReads, request, outcome === 'suspended');
  }

  /**
   * If all reads have ended, leaves only the savepoints and settings for a replay, which therefore cannot fail because
   * of other clients' writes. Only for READ COMMITTED.
   */
  forgetFinishedReads(): void {
    if (this.#openReads?.size !== 0) return;
    this.recordedRequests = [...this.#setupRequests];
    this.#recordedBytes = this.#setupRequests.reduce((sum, { request }) => sum + request.bytes, 0);
    this.replayDisabledReason = null;
  }

  /**
   * Records a plain read at READ COMMITTED, which a replay need not repeat. Even a Parse takes a snapshot.
   *
   * @param digest undefined if the client has got no rows, and null if the response was too long
   */
  recordPlainRead(request: ClientRequest, digest?: string | null): void {
    this.hasRunQuery ||= request.texts.some(text => text.parsed.statements.length > 0);
    if (digest !== undefined && request.statements.length > 0) this.leading.add(request, digest, 'replica-read');
  }

  /**
   * Records whether these statements took a snapshot or set the isolation level. If `outcome` is `failed`, the
   * statements may not have run, so neither a snapshot nor a change to REPEATABLE READ is recorded. That is safe,
   * because the router then checks before each read that the replica is fresh enough.
   */
  trackSnapshotAndIsolation(request: ClientRequest, outcome: 'done' | 'failed'): void {
    // If the statements include the end of a transaction, a read among them may have belonged to the transaction that
    // ended.
    const { takesSnapshot, endsTransaction } = describeRequest(request);
    this.hasRunQuery ||= outcome === 'done' && (takesSnapshot || analyzesQuery(request)) && !endsTransaction;
    for (const statement of request.statements) {
      const command =
        statement.kind === 'transaction' ? statement.control : statement.kind === 'session' ? statement.effect : null;
      const level = command?.kind === 'begin' || command?.kind === 'set-transaction' ? command.modes.isolation : null;
      if (level === null || (outcome !== 'done' && level === 'repeatable read')) continue;
      this.#isolationOverride = level;
      this.#onChange?.();
    }
  }

  /** Discards the recorded requests and stops recording. The transaction can no longer move to another server. */
  disableReplay(reason: string): void {
    if (this.replayDisabledReason !== null) return;
    this.replayDisabledReason = reason;
    this.hasOnlySetup = false;
    for (const { request } of this.recordedRequests) this.#keepIfItMayReachOutside(request);
    this.recordedRequests = EMPTY_LIST;
    this.#onChange?.();
  }

  #keepIfItMayReachOutside(request: ClientRequest): void {
    const kept = this.unrecordedRequests;
    const isRelevant =
      request.usedStaleCatalog || request.statements.some(mayDefineStatefulCode) || mayReachOutside(request);
    if (kept === null || !isRelevant) return;
    const isKnown = (text: StatementCacheEntry): boolean => kept.some(each => each.executedTexts.includes(text));
    if (!request.runsUnknownSql && request.executedTexts.every(isKnown)) return;
    this.unrecordedRequests = kept.length < MAX_UNRECORDED_REQUESTS ? [...kept, withoutLargeMessages(request)] : null;
  }
}

/**
 * A client's open transaction. The router defers BEGIN until a statement needs a transaction on a server. The
 * transaction can move to another server as long as all its requests are recorded, except for plain reads at READ
 * COMMITTED.
 */
export type OpenTransaction = Readonly<Transaction>;

export const createTransaction = (
  modes: TransactionModes | null,
  hints: RoutingHints,
  inheritedModes: TransactionModes | null = UNSPECIFIED_TRANSACTION_MODES,
): OpenTransaction => new Transaction(modes, hints, inheritedModes);
