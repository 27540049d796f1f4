// Finds out whether a session's commit has waited for the synchronous standbys before the client is told of it.
//
// Two settings matter. `synchronous_commit` says whether the backend waits. A cancel ends that wait with only a
// warning, which `client_min_messages` can hide (SyncRepWaitForLSN in syncrep.c). Code may change both until the very
// commit. The router therefore checks them on the backend where it can put a query before the commit (`PendingCommit`),
// and otherwise judges by the code that the transaction has reached.

import { performance } from 'node:perf_hooks';
import { recordReplicatedCommit } from '@understudy/core/routing';
import { ANY_SETTING, COMMIT_SETTINGS } from '@understudy/sql';
import { frontend } from '@understudy/wire';
import { InternalStatement } from '../backend/internal-statement.ts';
import type { CatalogCache } from '../catalog/catalog-cache.ts';
import { SYNCHRONOUS_COMMIT_SQL } from '../requests/commit-settings.ts';
import { describeRequest, getLastDescription } from '../requests/description/describe-request.ts';
import type { RequestDescription } from '../requests/description/request-description.ts';
import type { CommitLevel } from '../requests/pending-commit.ts';
import { listSettingsSetByCode } from '../requests/send-request.ts';
import { type InFlightRequest, mayHaveCommitted } from '../state/in-flight-request.ts';
import type { SessionState } from '../state/session-state.ts';
import type { SessionContext } from './session-context.ts';

interface Components {
  readonly context: SessionContext;
  readonly catalog: CatalogCache;
  readonly state: SessionState;
}

const SYNCHRONOUS_COMMIT = new InternalStatement('synchronous_commit', SYNCHRONOUS_COMMIT_SQL);

/** Follows the commits of one session. */
export class CommitSafety {
  readonly #components: Components;
  // The session's settings show these changes only after the end of the transaction and its audit.
  /** The settings that requests may have changed by name, or `ANY_SETTING`. */
  readonly #changedNames = new Set<string>();
  /** True if code has run in which the router cannot rule out a change. */
  #hasRunStatefulCode = false;

  constructor(components: Components) {
    this.#components = components;
  }

  /**
   * Returns true if the settings must be checked before a commit in this request. Forgets the earlier changes once the
   * session's settings show them.
   */
  needsCheck({ mayChangeAnySetting, changedCommitSettings }: RequestDescription): boolean {
    const { state } = this.#components;
    const hasChanges = this.#hasRunStatefulCode || this.#changedNames.size > 0;
    if (hasChanges && (state.status !== 'I' || state.mayHaveUnauditedState)) return true;
    if (hasChanges) this.#changedNames.clear();
    this.#hasRunStatefulCode = false;
    return mayChangeAnySetting || changedCommitSettings.length > 0 || state.settings.hidesWarnings;
  }

  /** Call this before a CommandComplete that may reveal a commit reaches the client. */
  onCommandComplete(entry: InFlightRequest): void {
    // The commit comes later, at the Sync.
    if (entry.commit?.idQueryTiming === 'after-statement') return;
    const description = getLastDescription(entry.request);
    const namesLevel = description.changedCommitSettings.includes('synchronous_commit');
    if (namesLevel || !this.#isCertainlyReplicated(entry, description))
      this.#components.context.freshness.recordUnreplicatedCommit();
  }

  /** Call this for each response, before the session's state is updated. */
  onResponseComplete(description: RequestDescription): void {
    if (!description.mayChangeAnySetting && description.changedCommitSettings.length === 0) return;
    this.#hasRunStatefulCode ||= description.mayChangeAnySetting;
    this.recordChanges(this.#listChanges(description));
  }

  #listChanges(description: RequestDescription): readonly string[] {
    const inCode = listSettingsSetByCode(description, this.#components.catalog.lookup);
    return [
      ...description.changedCommitSettings,
      ...inCode,
      ...(description.sideEffects === 'unknown' ? [ANY_SETTING] : []),
    ];
  }

  recordChanges(names: readonly string[]): void {
    for (const name of names) if (name === ANY_SETTING || COMMIT_SETTINGS.includes(name)) this.#changedNames.add(name);
  }

  /**
   * Call this at the ReadyForQuery of a request. If the wait of its commit may have been cancelled without a warning,
   * returns `in-doubt` or `confirming`. The latter means that a commit of the router has been sent, which waits in its
   * place, and whose ReadyForQuery ends the request.
   *
   * @param isLast False if the backend has further requests.
   */
  confirm(entry: InFlightRequest, isLast: boolean): 'safe' | 'confirming' | 'in-doubt' {
    const { connection, request } = entry;
    const { state } = this.#components;
    const description = getLastDescription(request);
    if (!this.needsCheck(description) || isChecked(entry)) return 'safe';
    if (entry.failed || !mayHaveCommitted(entry, state.transactionHasWritten)) return 'safe';
    const changes = new Set([...this.#changedNames, ...this.#listChanges(description)]);
    const hidesWarnings = state.settings.hidesWarnings || changes.has('client_min_messages');
    // The client has asked not to wait any longer.
    if (request.progress.isCanceled) return hidesWarnings || changes.has(ANY_SETTING) ? 'in-doubt' : 'safe';
    // A commit that is meant to wait for no standby must not wait here.
    const waits = state.settings.commitLevel === 'standby' && !changes.has('synchronous_commit');
    if (!hidesWarnings || !waits || !isLast || connection.status !== 'I') return 'safe';
    SYNCHRONOUS_COMMIT.send(connection, { isInternal: true, onRefused: () => undefined });
    connection.exchange(frontend.SYNC);
    connection.flush();
    return 'confirming';
  }

  /** Call this after {@link onResponseComplete} if the request may have committed a write. */
  onCommit(entry: InFlightRequest): void {
    const { request, connection, failed, statusBefore } = entry;
    const commit = entry.commit?.idQueryTiming === 'before-first-commit' ? null : entry.commit;
    const { context, state } = this.#components;
    const description = describeRequest(request);
    if (!this.#isCertainlyReplicated(entry, description)) context.freshness.recordUnreplicatedCommit();
    else if (commit?.xid && !failed) recordReplicatedCommit(state.consistencyState);
    const level = this.#getLevel(entry);
    if (level === 'standby') return;
    const { hasRollback, mayWrite, mayCommitInternally } = description;
    const hasCommittedNothing =
      commit?.xid === null ||
      (request.statements.length <= 1 &&
        !mayCommitInternally &&
        (failed || hasRollback || statusBefore === 'E' || (statusBefore === 'I' && !mayWrite)));
    if (hasCommittedNothing) return;
    const transaction = commit?.xid
      ? { xid: commit.xid, term: commit.term, timeline: commit.timeline, serverRun: connection.serverRunId }
      : null;
    const { primaryProbeId: probeId } = state.consistencyState;
    const isFlushed = level !== 'off' && state.asynchronousCommit?.isFlushed !== false;
    state.recordAsynchronousCommit({ transaction, term: connection.term, probeId, isFlushed, atMs: performance.now() });
  }

  /** A quorum read needs certainty. */
  #isCertainlyReplicated(entry: InFlightRequest, description: RequestDescription): boolean {
    if (entry.request.progress.isCanceled || entry.replacementError !== null) return false;
    const isUncertain = description.mayChangeAnySetting || this.#hasRunStatefulCode;
    return this.#getLevel(entry) === 'standby' && (!isUncertain || isChecked(entry));
  }

  /**
   * Returns how far the commit has probably got. A session is closed if a failover may have lost a commit below
   * `standby`, so code counts here only if it changes settings.
   */
  #getLevel(entry: InFlightRequest): CommitLevel {
    const { context, state } = this.#components;
    const unchecked = this.#changedNames.has(ANY_SETTING) ? 'off' : state.settings.commitLevel;
    // A deferred trigger runs after the check.
    const isNamed = this.#changedNames.has('synchronous_commit');
    const level = isNamed ? 'off' : isChecked(entry) ? entry.commit!.level! : unchecked;
    const hasStandby = context.positions.configuredSettings.values['synchronous_standby_names'];
    return level === 'standby' && !hasStandby ? 'local' : level;
  }
}

const isChecked = ({ commit }: InFlightRequest): boolean =>
  commit?.level !== undefined && commit.idQueryTiming !== 'before-first-commit';
