// The record of what a session may have lost with a server. `continuity/session-loss-handler.ts` acts on it.

import type { CatalogFinding, LostSessionState } from '@understudy/core/continuity';
import type { ClientRequest } from '../requests/client-request.ts';
import { type RequestsAwaitingCatalog } from './request-analysis.ts';
import type { UnloggedDataTracker } from './unlogged-data.ts';

/**
 * Maximum number of unaudited requests that are remembered. If the connection is lost before the audit, these requests
 * are classified again to determine whether any session state was lost. At the limit, state counts as lost.
 */
export const MAX_UNAUDITED_REQUESTS = 100;

/** Collects the facts for `decideOnLostSessionState`, which documents them. Several losses may add to one record. */
export class SessionLoss {
  readonly pins: Set<LostSessionState> = new Set();
  wasListening = false;
  /** The session's use of unlogged data on each primary that has stopped. */
  readonly unloggedData: UnloggedDataTracker[] = [];
  /** True once the session is known to have run code that may have left state on the lost backend. */
  ranStatefulCode = false;
  /** Requests of finished transactions that may have run such code, and were lost before the audit. */
  readonly unauditedRequests: ClientRequest[] = [];
  /** Such requests of the transaction that was open. Its rollback undoes their effects, except for session locks. */
  readonly unauditedRequestsInTransaction: ClientRequest[] = [];
  /** Requests whose audit could not ask for the settings that only a newer catalog names. */
  readonly awaitingCatalog: RequestsAwaitingCatalog[] = [];
  /** The requests that restore the settings that were not read back, or null if no requests can restore them. */
  settingRequests: readonly ClientRequest[] | null = [];

  get unloggedDataFinding(): CatalogFinding {
    const findings = new Set(this.unloggedData.map(({ finding }) => finding));
    return findings.has('yes') ? 'yes' : findings.has('unverified') ? 'unverified' : 'no';
  }

  get statefulCodeFinding(): CatalogFinding {
    if (this.ranStatefulCode) return 'yes';
    return this.unauditedRequests.length + this.unauditedRequestsInTransaction.length + this.awaitingCatalog.length > 0
      ? 'unverified'
      : 'no';
  }
}
