// Decides what a session has lost with a server, and whether the session may continue.
//
// A PostgreSQL server that restarts closes all connections, and clients rely on that: a leader holds its advisory lock
// for as long as its connection is open, and a listener has missed nothing for as long as its connection is open. The
// router therefore keeps a connection open only if the session has lost nothing.

/**
 * A kind of session state that lives on the session's backend and cannot be recreated elsewhere. These strings are
 * shown to the client in error messages. The last one, `what ends with its connection`, covers a replication origin, a
 * running backup and a temporary replication slot.
 */
export type BackendPinReason =
  | 'temporary objects'
  | 'advisory locks'
  | 'cursors with hold'
  | 'statements prepared with SQL'
  | 'settings that cannot be known'
  | 'effects of SQL that is too long to analyze'
  | 'effects of SQL that the router cannot parse'
  | 'a random seed'
  | 'loaded libraries'
  | 'state of an extension'
  | 'its process ID'
  | 'what ends with its connection';

/** Something that a session has lost, as shown to the client. */
export type LostSessionState =
  | BackendPinReason
  | 'notifications'
  | 'locks of its transaction'
  | 'commits that no standby may have'
  | 'rows of unlogged tables'
  | 'settings of the last transaction'
  | 'state that functions may have left';

/** `unverified` means that the answer needs an up-to-date catalog, which the router has not consulted yet. */
export type CatalogFinding = 'no' | 'yes' | 'unverified';

/** The facts about a session after the loss of its backend, or after its primary has stopped. */
export interface LostSessionFacts {
  /** The state that the lost backend or server is known to have held. */
  readonly pins: readonly LostSessionState[];
  /** True if a committed LISTEN was in effect on the lost backend. */
  readonly wasListening: boolean;
  /** Whether the session has read or written unlogged relations on a primary that has stopped since. */
  readonly usedUnloggedData: CatalogFinding;
  /** Whether the session called code that may have left state on the backend, after the last audit of that backend. */
  readonly ranStatefulCode: CatalogFinding;
  /**
   * The changes of settings whose new values the router could not read back. They are `repeatable` if the session only
   * set constants, and has run nothing since.
   */
  readonly unreadSettings: 'none' | 'repeatable' | 'unrepeatable';
  /** True if a request that may have committed has no response yet. */
  readonly hasCommitInDoubt: boolean;
}

/** The next step for a session. After each step other than `continue` and `close`, the caller decides again. */
export type LostSessionDecision =
  | { readonly kind: 'continue' }
  /** Settle the `unverified` facts. The session must run nothing in the meantime. */
  | { readonly kind: 'verify' }
  /** Run the statements that changed the settings again, hidden from the client. */
  | { readonly kind: 'repeat-settings' }
  /** The session will be closed, but first the client gets the outcome of its commit. Nothing is run again. */
  | { readonly kind: 'resolve-commit'; readonly lost: readonly LostSessionState[] }
  /** Send FATAL and close the connection. `sqlstate` is 08007 if a commit stays in doubt, and 57P01 otherwise. */
  | { readonly kind: 'close'; readonly lost: readonly LostSessionState[]; readonly sqlstate: '57P01' | '08007' };

/** Returns what the session is known to have lost. */
function listLostSessionState(facts: LostSessionFacts): readonly LostSessionState[] {
  const lost: LostSessionState[] = [...facts.pins];
  if (facts.wasListening) lost.push('notifications');
  if (facts.usedUnloggedData === 'yes') lost.push('rows of unlogged tables');
  if (facts.unreadSettings === 'unrepeatable') lost.push('settings of the last transaction');
  if (facts.ranStatefulCode === 'yes') lost.push('state that functions may have left');
  return lost;
}

/** Decides whether a session may continue. */
export function decideOnLostSessionState(facts: LostSessionFacts): LostSessionDecision {
  const lost = listLostSessionState(facts);
  if (lost.length === 0) {
    if ([facts.usedUnloggedData, facts.ranStatefulCode].includes('unverified')) return { kind: 'verify' };
    return { kind: facts.unreadSettings === 'repeatable' ? 'repeat-settings' : 'continue' };
  }
  if (!facts.hasCommitInDoubt) return { kind: 'close', lost, sqlstate: '57P01' };
  // The outcome of a commit is known only once the next primary is open. By then, another session may have the lock.
  return lost.includes('advisory locks')
    ? { kind: 'close', lost, sqlstate: '08007' }
    : { kind: 'resolve-commit', lost };
}
