// Applies `decideCheckout` to lanes. A lane's connection is prepared once, as if for a single session that has the
// lane's settings. A read may then use the lane only if it needs no reset, because other clients' reads surround it.

import {
  type CheckoutCatalog,
  type CheckoutConnection,
  type CheckoutRequest,
  type CheckoutSession,
  decideCheckout,
  NO_LEFTOVERS,
  SEVERAL,
  type SessionIdentity,
  withSettingNames,
} from '@understudy/core/routing';
import { runResetStep } from '../backend/apply-settings.ts';
import type { BackendConnection } from '../backend/connection.ts';
import type { SettingValueMap } from '../backend/settings-set.ts';
import type { BackendPool } from '../pool/pool.ts';

/** Stands for any read on a lane. Such a read calls no sequence function, so no sequence state is discarded for it. */
const ANY_LANE_READ: CheckoutRequest = {
  runsQueries: true,
  mayWrite: false,
  isComplete: true,
  runsUnknownSql: false,
  readsSequenceState: false,
  readsSettings: true,
  keepsConnection: false,
  mayChangeSearchPath: false,
  usesAmbiguousDeclarations: false,
  createsFirstTemporaryObject: false,
  definedSettingNames: [],
  allowsEarlierStatement: false,
};

const OTHER_CLIENTS: SessionIdentity = { hasEnded: false };
const laneBySettings = new WeakMap<SettingValueMap, CheckoutConnection>();

/** Describes every lane that has these settings, as a client finds it between the reads of other clients. */
export function describeLaneForCheckout(settings: SettingValueMap): CheckoutConnection {
  let lane = laneBySettings.get(settings);
  if (lane === undefined) {
    const used = { ...NO_LEFTOVERS, lastSession: OTHER_CLIENTS, onlySession: SEVERAL, searchPathKey: SEVERAL } as const;
    const leftovers = withSettingNames(used, settings.values.keys());
    lane = { role: 'replica', isNew: false, appliedSettings: settings, leftovers, pool: null };
    laneBySettings.set(settings, lane);
  }
  return lane;
}

/**
 * Returns a connection that is ready for a lane with these settings: `checkedOut`, or a new one of the same pool.
 * Rejects as `BackendPool.acquire` does. Also rejects, and closes the connection, if a reset fails.
 */
export async function prepareLaneConnection(
  checkedOut: BackendConnection,
  pool: BackendPool,
  settings: SettingValueMap,
  catalog: CheckoutCatalog | null,
): Promise<BackendConnection> {
  const session: CheckoutSession = {
    identity: { hasEnded: false },
    settings,
    customSettingNames: NO_LEFTOVERS.customSettingNames,
    isPinned: false,
    status: 'I',
    hasBackendTransaction: false,
  };
  // Each step removes its own cause, and a new connection is never replaced, so the loop ends.
  for (let connection = checkedOut; ; ) {
    const decision = decideCheckout(connection, session, ANY_LANE_READ, catalog);
    if (decision.kind === 'use') {
      connection.record({ kind: 'used', session: session.identity, searchPathKey: settings.searchPathKey });
      return connection;
    }
    if (decision.kind !== 'reset') {
      pool.release(connection);
      connection = await pool.acquire('new').connection;
      continue;
    }
    try {
      await runResetStep(connection, decision.step, session.identity, settings);
    } catch (error) {
      connection.destroy(error as Error);
      throw error;
    }
  }
}
