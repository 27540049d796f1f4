// How a session's requests and its open transaction continue after the connection to their server was
// lost. This code performs no I/O; the router package gathers the facts and acts on the decisions.

export { decideContinuity } from './decide-continuity.ts';
export type * from './decisions.ts';
export type * from './facts.ts';
export * from './former-servers.ts';
export {
  type BackendPinReason,
  type CatalogFinding,
  decideOnLostSessionState,
  type LostSessionFacts,
  type LostSessionState,
} from './lost-session-state.ts';
export * from './lost-write.ts';
