// The part of a request's plan that depends on the connection that the request has got.

import { getStandbyClusterSource, type Topology } from '@understudy/core/routing';
import { type CatalogSnapshot } from '@understudy/sql';
import { type BackendConnection } from '../../backend/connection.ts';
import { type ClientPreparedStatement } from '../../backend/prepared-statements.ts';
import { type ClientRequest } from '../../requests/client-request.ts';
import { type RequestDescription } from '../../requests/description/request-description.ts';
import { analyzesQuery, findStatementsNeedingColumnCheck } from '../../requests/prepare.ts';
import { getSoleCustomSettingName } from '../../state/applied-effects.ts';
import { type InFlightRequest, type SendPlan } from '../../state/in-flight-request.ts';
import { type SessionState } from '../../state/session-state.ts';
import { createPendingCommit } from './commit-tracking.ts';
import { chooseIndexOnlyScans } from './index-only-scans.ts';
import { type RequestPlan } from './plan-request.ts';

/** The state of the session and the cluster when a request is about to be written. */
export interface SendFacts {
  /** The last request in flight on the connection. */
  readonly previous: InFlightRequest | undefined;
  /** True if a speculative read is in flight, and its validation would not cover this request. */
  readonly awaitsValidation: boolean;
  /** True if the transaction is on no server, and no preamble can open it. */
  readonly mustReplay: boolean;
  /** See `mustVerifyReads`. */
  readonly mustVerifyReads?: boolean;
  readonly topology: Topology;
  readonly catalog?: CatalogSnapshot | null;
  /** True if any VACUUM may cancel a read on a replica, and the primary may take it instead. */
  readonly expectsCancels?: boolean;
  /** See `CommitSafety.needsCheck`. */
  readonly checksCommitSettings?: boolean;
}

/** After any step but `send`, the request is planned again. */
export type SendStep =
  | { readonly kind: 'await' }
  | { readonly kind: 'replay' }
  | { readonly kind: 'verify-reads' }
  /** Check that the statements still have the result columns that were described to the client. */
  | { readonly kind: 'validate'; readonly statements: readonly ClientPreparedStatement[]; readonly begins: boolean }
  | (SendPlan & {
      readonly kind: 'send';
      /** The router's statement that opens the transaction, or takes the snapshot of a statement that it answered. */
      readonly opening: 'begin' | 'snapshot' | null;
      /** True if the query for the transaction's ID precedes the request. */
      readonly queriesId: boolean;
      /** True if the query for the changed settings follows the request. */
      readonly readsSettingsBack: boolean;
    });

/** Returns what must happen next on the connection. Changes nothing. */
export function planSend(
  plan: RequestPlan,
  connection: BackendConnection,
  state: SessionState,
  facts: SendFacts,
): SendStep {
  if (facts.awaitsValidation) return { kind: 'await' };
  if (facts.mustReplay) return { kind: 'replay' };
  const { request, description } = plan;
  const { transaction } = state;
  const { previous, topology } = facts;
  // A replay opens the transaction, and verifies its reads before it repeats the setup.
  if (facts.mustVerifyReads)
    return { kind: previous ? 'await' : transaction?.connection === null ? 'replay' : 'verify-reads' };
  // If a command ahead of a simple Query fails, the backend skips everything up to the next Sync.
  if (previous?.indexOnlyScans === 'off' && previous.request.kind === 'query') return { kind: 'await' };
  const isReplica = connection.role === 'replica';
  const leadingRead = isReplica ? plan.leadingRead : null;
  const isStandalone = isReplica ? leadingRead === 'standalone' : state.isTransactionOnReplica;
  const mustBegin = !isStandalone && transaction?.connection === null;
  const statusBefore = isStandalone ? 'I' : plan.status;

  // A plain read that a replica refuses runs again on the primary.
  const mayFailUnseen =
    statusBefore === 'I' ||
    (leadingRead === 'plain' &&
      !previous &&
      request.statements.length === 1 &&
      plan.canResend &&
      request.progress.attempts === 0);
  if (connection.status !== 'E' && !(mayFailUnseen && isReadWithoutPrepareOrClose(request))) {
    // The BEGIN that precedes the request replaces the backend's unnamed statement.
    const statements = findStatementsNeedingColumnCheck(request, connection, mustBegin);
    // If validation rejects a statement, the error must abort the client's transaction, so that is opened first. But
    // validation takes a snapshot, after which PostgreSQL would reject new transaction modes.
    if (
      statements.length > 0 &&
      (transaction?.hasRunQuery !== false || !state.usesOneSnapshot || analyzesQuery(request))
    )
      return previous
        ? { kind: 'await' }
        : { kind: 'validate', statements, begins: mustBegin && !description.mustRunBeforeFirstSnapshot };
  }

  // If the previous request is a tracked commit, no transaction will be open after it, even if the backend has not
  // reported that yet.
  const followsCommit =
    previous?.commit?.idQueryTiming === 'before-commit' || previous?.commit?.idQueryTiming === 'after-statement';
  const isStatusCertain =
    connection.status === statusBefore ||
    (mustBegin && request.statements.length > 1) ||
    (statusBefore === 'I' && followsCommit);
  const tracking = isReplica || isStandalone || !isStatusCertain ? null : plan.commitTracking;
  const commit =
    tracking === null || tracking === 'after-write'
      ? null
      : createPendingCommit(tracking, state, topology, facts.checksCommitSettings === true);
  // The transactions of a standby cluster never move to a primary.
  const mayLeavePortal =
    leadingRead === 'limited' && statusBefore !== 'I' && getStandbyClusterSource(topology) === null;
  const isRetryable =
    statusBefore === 'I' ? isReplica || request.kind === 'extended' : transaction?.replayDisabledReason === null;
  const statusAfter = description.statusAfter[statusBefore];
  const mayRetry = isRetryable && (plan.canResend || !isReplica);
  const mayMove =
    isReplica &&
    mayRetry &&
    request.complete &&
    description.onlyReads &&
    (statusBefore === 'I' || leadingRead !== null);
  const leavesPortal =
    statusBefore !== 'I' && description.mayFetchFromPortalLater && description.openPortals !== 'paged';
  const indexOnlyScans =
    isReplica && statusBefore !== 'E'
      ? chooseIndexOnlyScans(plan, mayMove && !leavesPortal, facts.catalog ?? null)
      : null;
  return {
    kind: 'send',
    indexOnlyScans,
    statusBefore,
    statusAfter,
    commit,
    isStandalone,
    leadingPortal: mayLeavePortal ? description.openPortals : null,
    withholdsRows:
      (mayLeavePortal && description.openPortals === 'paged') ||
      (mayMove && facts.expectsCancels === true) ||
      indexOnlyScans === 'if-short',
    mayRetry,
    opening: mustBegin
      ? 'begin'
      : !previous && !isStandalone && lacksSkippedSnapshot(description, state)
        ? 'snapshot'
        : null,
    queriesId: tracking === 'after-write' || (commit?.idQueryTiming === 'before-commit' && commit.xid === undefined),
    readsSettingsBack: !previous && statusAfter === 'I' && request.complete && onlyChangesSettings(plan, state),
  };
}

/**
 * Returns true if the request only reads, and neither prepares nor closes a statement. Such a request needs no
 * validation in advance: if a result type has changed, its response can be replaced with an error.
 */
const isReadWithoutPrepareOrClose = ({ destination, messages }: ClientRequest): boolean =>
  destination === 'replica' && messages.every(({ nameChange }) => nameChange === null);

/**
 * The router may have answered the transaction's only statement that takes a snapshot, and the server must still reject
 * new transaction modes. A statement that takes one would replace the unnamed portal that an earlier request has bound.
 */
const lacksSkippedSnapshot = (description: RequestDescription, { status, transaction }: SessionState): boolean =>
  description.mustRunBeforeFirstSnapshot &&
  !description.onlyFetchesFromPortals &&
  status === 'T' &&
  !!transaction?.hasRunQuery;

const onlyChangesSettings = ({ request, description }: RequestPlan, { settings }: SessionState): boolean =>
  request.effects.length > 0
    ? description.queries.every(query => query.onlySetsConstants) && getSoleCustomSettingName(request) === null
    : description.isPlainCommit && settings.needsReadBack;
