// The router's public interface. Other packages import only this file and options.ts.

export { sendCancelRequest } from './backend/cancel.ts';
export { tryBothTransports } from './backend/connect.ts';
export { BackendConnection } from './backend/connection.ts';
export { atEndOfTurn } from './backend/end-of-turn.ts';
export { StatementRefused } from './backend/errors.ts';
export { PreparedInternalQuery } from './backend/internal-query.ts';
export { loadLibpqTls, readPasswordFile } from './backend/libpq-files.ts';
export { type BackendCredential, BackendLogin, isLoginRevoked, LoginRefused } from './backend/login.ts';
export { START_TIME_SQL } from './backend/ping.ts';
export { dialServer, readNextSocketChunk, type ServerAddress } from './backend/socket.ts';
export {
  type BackendTls,
  type BackendTlsCredentials,
  getRequiredChannelBinding,
  getSslMode,
  type LibpqTls,
  startBackendTls,
  TlsRefused,
} from './backend/tls.ts';
export { IS_USER_SECRET_TRUSTED_SQL } from './backend/user-secret.ts';
export { loadSqlParser } from './catalog/sql-parser.ts';
export {
  authUnavailableError,
  connectionLimitError,
  invalidStartupParameterError,
  missingUserError,
  noServerAvailableError,
  protocolViolationError,
  RouterFailure,
  serversReplacedError,
  shutdownError,
  terminatedError,
  tlsRequiredError,
  tooManyClientsError,
  tooManyFailedLoginsError,
  unsupportedProtocolError,
  wrongPasswordError,
} from './errors.ts';
export { type LookupServer, type LookupServers, ReplicasBehindError } from './freshness/lookup-servers.ts';
export { SharedCommitCounter } from './freshness/shared-commit-counter.ts';
export { SharedProbes } from './freshness/shared-probes.ts';
export type {
  ClientSignal,
  ExplainRequest,
  RouterNotification,
  RouterPeerMessage,
  SessionContext,
} from './frontend/session-context.ts';
export { toStartupFailure } from './frontend/session-startup.ts';
export { type RouterOptions } from './options.ts';
export { connectAsClientRole, connectAsRouterRole, tryEachPassword } from './pool/internal-connection.ts';
export * from './pool/login-profile.ts';
export { type PoolStatsRow } from './pool/pool-manager.ts';
export { type ClientIdentity } from './pool/pool-users.ts';
export * from './pool/setting-checks.ts';
export { TransactionPoolerError } from './pool/transaction-pooler.ts';
export { SharedReplays } from './replay/shared-replays.ts';
export { type LocalStatementResult } from './requests/local-response.ts';
export { Router, type RouterWorker } from './router.ts';
export { MIN_CLIENT_PROCESS_ID } from './session/client-signals.ts';
export { applyDatabaseNotification } from './session/database-commands.ts';
export { explainRoute } from './session/explain.ts';
export { Session } from './session/session.ts';
export {
  type LoginSettingsResult,
  resolveLoginSettings,
} from './state/router-settings.ts';
export { markSettingsNeededAtLogin, parseStartupSettings } from './state/startup-settings.ts';
export { RouterCounters } from './stats/counters.ts';
export { formatInterruptedWorkCounts } from './stats/interrupted-work.ts';
export { StatementSampler } from './stats/statement-sampler.ts';
export { fetchPatroniMembers } from './topology/patroni-poller.ts';
export { createPolledTopology, type ServerDiscoveryConfig } from './topology/polled-topology.ts';
export { fetchRoleReport } from './topology/role-poller.ts';
export { type ProxyTopologySource, type RouterEvent, type TopologySource } from './topology/source.ts';
