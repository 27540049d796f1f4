// Ranks the kinds of session state that a statement may leave on its connection.

/**
 * The session state that a statement or function may leave behind, from least to most severe.
 *
 * - `nothing`: none.
 * - `transaction`: state that ends with the transaction, such as a SET LOCAL.
 * - `settings`: lasting values of custom settings whose names are known.
 * - `state`: other lasting state that the router can detect by querying the backend afterwards.
 * - `unknown`: lasting state that the router may be unable to query, such as custom settings with unknown names.
 * - `permanent`: state in the memory of an extension or a language, which even DISCARD ALL does not remove.
 */
export type SideEffectLevel = 'nothing' | 'transaction' | 'settings' | 'state' | 'unknown' | 'permanent';

const SEVERITY: Readonly<Record<SideEffectLevel, number>> = {
  nothing: 0,
  transaction: 1,
  settings: 2,
  state: 3,
  unknown: 4,
  permanent: 5,
};

/** Returns the more severe of two side effect levels. */
export const maxSideEffectLevel = (a: SideEffectLevel, b: SideEffectLevel): SideEffectLevel =>
  SEVERITY[a] >= SEVERITY[b] ? a : b;
