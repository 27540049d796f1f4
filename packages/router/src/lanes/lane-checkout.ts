// Applies `decideCheckout` to lanes. A lane's connection is prepared once, as if for a single session that has the
// lane's settings. A read may then use the lane only if it needs no reset, because other clients' reads surround it.

import {
  type CheckoutCatalog,
  type CheckoutConnection,
  type CheckoutRequest,
  type CheckoutSession,
  decideCheckout,
  findObstacle,
  NO_LEFTOVERS,
  SEVERAL,
  type SessionIdentity,
  withSettingNames,
} from '@understudy/core/routing';
import { type ErrorFields, frontend } from '@understudy/wire';
import { queueResetStep, runResetStep } from '../backend/apply-settings.ts';
import type { BackendConnection } from '../backend/connection.ts';
import { StatementRefused } from '../backend/errors.ts';
import { mayApplyInPreamble, recordRefusal } from '../backend/preamble.ts';
import type { SettingValueMap } from '../backend/settings-set.ts';
import type { CheckoutCriteria } from '../pool/pool.ts';

/** Stands for any read on a lane. Such a read calls no sequence function, so no sequence state is discarded for it. */
export const ANY_LANE_READ: CheckoutRequest = {
  runsQueries: true,
  mayWrite: false,
  isComplete: true,
  runsUnknownSql: false,
  readsSequenceState: false,
  readsSettings: true,
  keepsConnection: false,
  mayChangeSearchPath: false,
  setsSearchPath: false,
  usesAmbiguousDeclarations: false,
  createsFirstTemporaryObject: false,
  definedSettingNames: [],
  isSetup: false,
  allowsEarlierStatement: false,
};

const OTHER_CLIENTS: SessionIdentity = { hasEnded: false };

/** What all reads on a lane have in common. */
export interface LaneProfile {
  readonly settings: SettingValueMap;
  /** The further custom settings that are defined, because reads set them for their transactions. */
  readonly localNames: ReadonlySet<string>;
  /** Equal for equal profiles. */
  readonly signature: string;
  /** Describes such a lane as a client finds it between the reads of other clients. */
  readonly checkout: CheckoutConnection;
}

/** The latest profile for a session's set of names, or for settings without such names. */
const profiles = new WeakMap<object, LaneProfile>();

/** A set that has been passed as `localNames` may grow, but must not change otherwise. */
export function getLaneProfile(
  settings: SettingValueMap,
  localNames: ReadonlySet<string> = NO_LEFTOVERS.customSettingNames,
): LaneProfile {
  const key = localNames.size === 0 ? settings : localNames;
  let profile = profiles.get(key);
  if (profile?.settings !== settings || profile.localNames.size !== localNames.size) {
    const signature =
      key === settings ? settings.signature : `${settings.signature} ${[...localNames].sort().join('\0')}`;
    const used = { ...NO_LEFTOVERS, lastSession: OTHER_CLIENTS, onlySession: SEVERAL, searchPathKey: SEVERAL } as const;
    const leftovers = withSettingNames(used, [...settings.values.keys(), ...localNames]);
    const checkout = { role: 'replica', isNew: false, appliedSettings: settings, leftovers, pool: null } as const;
    profiles.set(key, (profile = { settings, localNames: new Set(localNames), signature, checkout }));
  }
  return profile;
}

const describeLaneSession = ({ settings, localNames }: LaneProfile): CheckoutSession => ({
  identity: { hasEnded: false },
  settings,
  customSettingNames: localNames,
  isPinned: false,
  status: 'I',
  hasBackendTransaction: false,
  canRestartTransaction: false,
});

/** Describes the connection that a lane with this profile needs. */
export function getLaneCriteria(
  role: CheckoutConnection['role'],
  profile: LaneProfile,
  catalog: CheckoutCatalog | null,
): CheckoutCriteria {
  const session = describeLaneSession(profile);
  return {
    isFallbackRead: role === 'primary',
    accepts: connection => findObstacle(connection, session, ANY_LANE_READ, catalog)?.kind !== 'replace',
  };
}

/**
 * Makes a connection ready for a lane. It must satisfy {@link getLaneCriteria} for the same profile and catalog.
 * Rejects, and closes the connection, if a reset fails.
 */
export async function prepareLaneConnection(
  connection: BackendConnection,
  profile: LaneProfile,
  catalog: CheckoutCatalog | null,
): Promise<void> {
  // A lane repeats reads, so the primary too must refuse one that a migration has turned into a write.
  const settings =
    connection.role === 'primary' ? profile.settings.with([['default_transaction_read_only', 'on']]) : profile.settings;
  const session = { ...describeLaneSession(profile), settings };
  // If a step fails, the reads behind it run with other settings. Their responses are discarded, and they cannot write.
  const usesPreamble = connection.role === 'replica' && mayApplyInPreamble(connection, settings);
  const onError = (fields: ErrorFields): void => {
    if (fields.severity !== 'ERROR') return;
    recordRefusal(connection, fields.code);
    connection.destroy(new StatementRefused(fields));
  };
  const handler = { isInternal: true, isBackground: true, onError } as const;
  try {
    // Each step removes its own cause, so the loop ends.
    for (;;) {
      const decision = decideCheckout(connection, session, ANY_LANE_READ, catalog);
      if (decision.kind === 'use') break;
      if (decision.kind !== 'reset') throw new Error(`another client has left ${decision.leftover} on the connection`);
      if (usesPreamble) {
        queueResetStep(connection, decision.step, session.identity, settings, handler);
        connection.exchange(frontend.SYNC, handler);
      } else await runResetStep(connection, decision.step, session.identity, settings);
    }
  } catch (error) {
    connection.destroy(error as Error);
    throw error;
  }
  connection.record({ kind: 'used', session: session.identity, searchPathKey: settings.searchPathKey });
}
