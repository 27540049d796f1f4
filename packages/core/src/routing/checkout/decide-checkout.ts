// Decides whether a session may run a request on a pooled connection as it is, must reset the connection first, or
// needs another connection. The same function serves the primary, replicas and lanes.
//
// The goal is that a client observes only its own session, as on a connection of its own. To handle a new kind of
// leftover, add a field to `ConnectionLeftovers`, a rule here, and rows to the table test.

import { type ConnectionLeftovers, type SessionIdentity } from './leftovers.ts';

/** A set of session settings. */
export interface CheckoutSettings {
  readonly values: ReadonlyMap<string, string>;
  /** Equal for equal sets. */
  readonly signature: string;
  /** Equal for sets that resolve unqualified names in the same schemas. */
  readonly searchPathKey: string;
}

export interface CheckoutConnection {
  readonly role: 'primary' | 'replica';
  /** True if the connection was opened for the current checkout, so that no other connection would be cleaner. */
  readonly isNew: boolean;
  readonly appliedSettings: CheckoutSettings;
  readonly leftovers: ConnectionLeftovers;
  /** `keepsSequenceCaches` is true if a sequence has a CACHE, and no client of the pool has read sequence values. */
  readonly pool: { readonly keepsSequenceCaches: boolean } | null;
}

export interface CheckoutSession {
  readonly identity: SessionIdentity;
  readonly settings: CheckoutSettings;
  /** The custom settings that the session has ever set. */
  readonly customSettingNames: ReadonlySet<string>;
  /** True if the session has state, such as a temporary table, on its connection to the primary. */
  readonly isPinned: boolean;
  /** The transaction status before the request: idle, in a transaction, or in a failed transaction. */
  readonly status: 'I' | 'T' | 'E';
  /** True if the session's transaction has begun on the connection. The router defers BEGIN until it is needed. */
  readonly hasBackendTransaction: boolean;
  /** True if the transaction has only changed settings, so that it can begin again on another connection unnoticed. */
  readonly canRestartTransaction: boolean;
}

export interface CheckoutRequest {
  /** False if the request has only session and transaction commands, which call no function in the database. */
  readonly runsQueries: boolean;
  /** True if the request may run SQL that the router has not seen, which can do anything. */
  readonly runsUnknownSql: boolean;
  /** True if the request may write, and so call nextval(). */
  readonly mayWrite: boolean;
  /** False if more messages of the request will follow, which may do anything. */
  readonly isComplete: boolean;
  /** True if the request's own text calls currval() or lastval(). */
  readonly readsSequenceState: boolean;
  /** True if the request's own text reads a setting that may be a custom one. */
  readonly readsSettings: boolean;
  /** True if the session may be unable to change its connection after the request, as after BEGIN. */
  readonly keepsConnection: boolean;
  /** True if the request, or code that it calls, may change the search path or the role. */
  readonly mayChangeSearchPath: boolean;
  /** True if the request's own text changes the search path or the role. */
  readonly setsSearchPath: boolean;
  /** See `ParsedQuery.usesAmbiguousDeclarations`. */
  readonly usesAmbiguousDeclarations: boolean;
  /** True if the request creates a temporary object, and the session has none yet. */
  readonly createsFirstTemporaryObject: boolean;
  /** The custom settings that the request sets. */
  readonly definedSettingNames: readonly string[];
  /** True if the request only changes settings or ends its transaction, and the connection can be replaced after it. */
  readonly isSetup: boolean;
  /** False if a statement before the request would make it fail, as it would before SET TRANSACTION SNAPSHOT. */
  readonly allowsEarlierStatement: boolean;
}

/** Facts about the functions, views and policies of the database. `CatalogSnapshot` documents them. */
export interface CheckoutCatalog {
  readonly readsSettings: boolean;
  readonly readsSequenceState: boolean;
  readonly hasSessionDependentPlans: boolean;
  readonly hasAmbiguousDeclarations: boolean;
}

export type ResetStep =
  /** DISCARD SEQUENCES. `isRead` is true if the request is known to call currval() or lastval(). */
  | { readonly kind: 'discard-sequences'; readonly isRead: boolean }
  /** RESET ALL, and the same for the role and the cached plans. */
  | { readonly kind: 'reset-settings' }
  | { readonly kind: 'apply-settings' }
  | { readonly kind: 'discard-plans' }
  /** Define custom settings that the session has set on other connections. */
  | { readonly kind: 'define-settings'; readonly names: readonly string[] };

export type CheckoutDecision =
  | { readonly kind: 'use' }
  /** Run the step on the idle connection, and decide again. */
  | { readonly kind: 'reset'; readonly step: ResetStep }
  /** No command removes the leftover. Return the connection to its pool, and take another. */
  | { readonly kind: 'replace'; readonly leftover: 'row-types' | 'custom-settings' }
  /** The request could observe the leftover, and it is too late to reset or replace the connection. */
  | { readonly kind: 'refuse'; readonly leftover: 'row-types' | 'sequence-values' };

/**
 * Assumed until the catalog has been read. Sequence state needs no assumption, because a request that uses an unknown
 * function or relation has `runsUnknownSql`.
 */
const UNKNOWN_CATALOG: CheckoutCatalog = {
  readsSettings: true,
  readsSequenceState: false,
  hasSessionDependentPlans: true,
  hasAmbiguousDeclarations: true,
};

const USE: CheckoutDecision = { kind: 'use' };

/** Returns the next step toward running the request on the connection. `catalog` is null if it has not been read. */
export function decideCheckout(
  connection: CheckoutConnection,
  session: CheckoutSession,
  request: CheckoutRequest,
  catalog: CheckoutCatalog | null,
): CheckoutDecision {
  const code = catalog ?? UNKNOWN_CATALOG;
  const obstacle = findObstacle(connection, session, request, catalog);
  if (obstacle !== null) return obstacle;
  const step =
    (session.hasBackendTransaction ? null : findSettingsStep(connection, session, request, code)) ??
    findPlansStep(connection, session, request);
  return step === null ? decideOnSequenceValues(connection, session, request, code) : { kind: 'reset', step };
}

/** Returns the decision if the request could observe a leftover that no command removes, and null otherwise. */
export function findObstacle(
  connection: CheckoutConnection,
  session: CheckoutSession,
  request: CheckoutRequest,
  catalog: CheckoutCatalog | null,
): CheckoutDecision | null {
  const code = catalog ?? UNKNOWN_CATALOG;
  const { role, isNew, leftovers } = connection;
  const { searchPathKey } = session.settings;
  const isShared = (leftovers.onlySession ?? session.identity) !== session.identity;
  // Without a catalog, nearly every request may call code that changes the path.
  const changesPath = catalog === null ? request.setsSearchPath : request.mayChangeSearchPath;
  const mayMixPaths = isShared && (leftovers.searchPathKey !== searchPathKey || changesPath);
  const mustStay = isNew || (session.isPinned && role === 'primary');
  if (mustStay || session.hasBackendTransaction) {
    // This happens only if the declarations were not known to be ambiguous when the session got the connection.
    if (mayMixPaths && request.usesAmbiguousDeclarations) return { kind: 'refuse', leftover: 'row-types' };
  } else {
    // A session that keeps the connection may change its path later, when it can no longer get another one.
    const mayMixLater = catalog !== null && isShared && (session.status !== 'I' || request.keepsConnection);
    if ((mayMixPaths || mayMixLater) && code.hasAmbiguousDeclarations)
      return { kind: 'replace', leftover: 'row-types' };
  }
  const mayLeave = !mustStay && (!session.hasBackendTransaction || session.canRestartTransaction);
  if (mayLeave && leftovers.customSettingNames.size > 0 && maySeeOtherSettingNames(connection, session, request, code))
    return { kind: 'replace', leftover: 'custom-settings' };
  return null;
}

function maySeeOtherSettingNames(
  { leftovers }: CheckoutConnection,
  session: CheckoutSession,
  request: CheckoutRequest,
  catalog: CheckoutCatalog,
): boolean {
  const { settings, customSettingNames } = session;
  // Tenants usually set the same names, one at a time. The names are compared once the session has set all of its own.
  if ((request.isSetup && !request.readsSettings) || !mayReadSettings(session, request, catalog)) return false;
  for (const name of leftovers.customSettingNames)
    if (!customSettingNames.has(name) && !settings.values.has(name) && !request.definedSettingNames.includes(name))
      return true;
  return false;
}

/**
 * Another session's values are discarded before this one can draw or read any. That comes last, because outside a
 * transaction the router sends the DISCARD together with the request.
 *
 * DISCARD SEQUENCES also drops the unused values of a sequence with a CACHE, so each change of session could use up a
 * whole cache. A pool that `keepsSequenceCaches` therefore lets the values mix until a client wants to read them.
 */
function decideOnSequenceValues(
  { role, leftovers: { sequenceOwner, onlySession }, pool }: CheckoutConnection,
  session: CheckoutSession,
  request: CheckoutRequest,
  catalog: CheckoutCatalog,
): CheckoutDecision {
  const owner = sequenceOwner ?? onlySession ?? session.identity;
  if (role !== 'primary' || owner === session.identity) return USE;
  const beginsTransaction = session.status !== 'I' && !session.hasBackendTransaction;
  const isRead =
    request.readsSequenceState || (catalog.readsSequenceState && (request.runsQueries || beginsTransaction));
  if (!canRunCommandFirst(session, request)) {
    const mayRead = request.runsQueries && (isRead || request.runsUnknownSql);
    return mayRead ? { kind: 'refuse', leftover: 'sequence-values' } : USE;
  }
  const mayDraw = beginsTransaction || (session.status === 'I' && (request.mayWrite || request.keepsConnection));
  const keepsCaches = pool?.keepsSequenceCaches && sequenceOwner?.hasEnded === false;
  return isRead || request.runsUnknownSql || !request.isComplete || (mayDraw && !keepsCaches)
    ? { kind: 'reset', step: { kind: 'discard-sequences', isRead } }
    : USE;
}

function findSettingsStep(
  { appliedSettings, leftovers }: CheckoutConnection,
  session: CheckoutSession,
  request: CheckoutRequest,
  catalog: CheckoutCatalog,
): ResetStep | null {
  const followsOtherSession = (leftovers.lastSession ?? session.identity) !== session.identity;
  if (followsOtherSession && leftovers.mayHaveUntrackedSettings) return { kind: 'reset-settings' };
  if (appliedSettings.signature !== session.settings.signature) return { kind: 'apply-settings' };
  if (followsOtherSession && (leftovers.hasStalePlans || catalog.hasSessionDependentPlans))
    return { kind: 'discard-plans' };

  let names: string[] | undefined;
  for (const name of session.customSettingNames) if (!leftovers.customSettingNames.has(name)) (names ??= []).push(name);
  return names === undefined || !mayReadSettings(session, request, catalog) ? null : { kind: 'define-settings', names };
}

/**
 * A temporary table hides a permanent one from a function's cached plan only if the search path changes, which it does
 * when a backend creates its temporary schema (RevalidateCachedQuery in plancache.c). An earlier client may have
 * created that schema already.
 */
function findPlansStep(
  { leftovers }: CheckoutConnection,
  session: CheckoutSession,
  request: CheckoutRequest,
): ResetStep | null {
  const mustDiscard = request.createsFirstTemporaryObject && leftovers.mayHavePlans;
  return mustDiscard && canRunCommandFirst(session, request) ? { kind: 'discard-plans' } : null;
}

/** A transaction that has failed on another server has not begun on this connection, which still accepts commands. */
const canRunCommandFirst = ({ status, hasBackendTransaction }: CheckoutSession, request: CheckoutRequest): boolean =>
  !(status === 'E' && hasBackendTransaction) && request.allowsEarlierStatement;

/** True unless the request, and everything that must follow it on the same connection, provably reads no setting. */
function mayReadSettings({ status }: CheckoutSession, request: CheckoutRequest, catalog: CheckoutCatalog): boolean {
  return (
    status !== 'I' ||
    request.keepsConnection ||
    request.readsSettings ||
    request.runsUnknownSql ||
    (catalog.readsSettings && request.runsQueries)
  );
}
