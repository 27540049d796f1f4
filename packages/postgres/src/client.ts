// Connections to a server: logins, TLS, queries, SQL scripts and the WAL stream.

export { assertUsableCertificate, describeExpiry, parseCertificates } from './client/certificate-checks.ts';
export type { Connection, Endpoint, QueryRow } from './client/connection.ts';
export { getFirstRow, queryOnce, withConnection } from './client/connection.ts';
export { ConnectionCache } from './client/connection-cache.ts';
export {
  AGENT_DATABASE,
  type Credentials,
  DEFAULT_SUPERUSER,
  deriveAgentLogin,
  SUPERUSER_NAMES,
  superuserLoginWithFallbacks,
} from './client/credentials.ts';
export { queryPrepared } from './client/prepared.ts';
export { STAT_ACTIVITY_SQL } from './client/stat-functions.ts';
export * from './client/tls-files.ts';
export { socketPath } from './client/unix-socket.ts';
export { streamWal } from './client/wal-stream.ts';
export { ScriptConnectionError, type ScriptLogin, type StatementResult } from './script/connection.ts';
export { ScriptInput, toByteString } from './script/input.ts';
export { formatScriptFailure, ScriptSession } from './script/session.ts';
