// The severity of the session state that running a statement may leave on its connection.

/**
 * The session state that running some code may leave behind, from least to most severe.
 *
 * - `nothing`: none.
 * - `transaction`: state that ends with the transaction, such as a SET LOCAL.
 * - `state`: lasting state that the router can detect by querying the backend afterwards.
 * - `unknown`: also state that cannot be queried, such as custom settings whose names are not known.
 */
export type SideEffectLevel = 'nothing' | 'transaction' | 'state' | 'unknown';

const SEVERITY: Readonly<Record<SideEffectLevel, number>> = { nothing: 0, transaction: 1, state: 2, unknown: 3 };

/** Returns the more severe of two side effects. */
export const maxSideEffectLevel = (a: SideEffectLevel, b: SideEffectLevel): SideEffectLevel =>
  SEVERITY[a] >= SEVERITY[b] ? a : b;
