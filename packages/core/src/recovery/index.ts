// Decides what happens to a session and its work after a server was lost.

export {
  type BackendPinReason,
  type CatalogFinding,
  decideOnLostSessionState,
  type LostSessionFacts,
  type LostSessionState,
} from './lost-session-state.ts';
