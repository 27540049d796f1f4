// The PostgreSQL roles that Understudy creates and manages: their names, and the settings of their sessions.

/**
 * The superuser that agents log in as. A dedicated role keeps agents independent of changes that a DBA makes to other
 * roles.
 */
export const AGENT_ROLE = 'understudy_agent';
/** The role that replicas use for streaming and for slot synchronization. */
export const REPLICATION_ROLE = 'understudy_replication';
/** The role of the routers' own queries. */
export const ROUTER_ROLE = 'understudy_router';
/** These roles always log in with SCRAM, whatever the access rules say. */
export const OWN_ROLES: readonly string[] = [AGENT_ROLE, REPLICATION_ROLE, ROUTER_ROLE];

/** The first major version of PostgreSQL that has transaction_timeout. Earlier ones reject the name. */
export const TRANSACTION_TIMEOUT_VERSION = 17;

/**
 * Returns the settings with which Understudy's own sessions override the defaults of the server, a database or a role.
 * Those defaults are meant for applications: a timeout would end a backup or a probe, and a replica rejects every query
 * at the isolation level `serializable`. If `major` is null, returns only the settings that every version has.
 */
export function getInternalSessionSettings(major: number | null): Readonly<Record<string, string>> {
  return {
    default_transaction_isolation: 'read committed',
    default_transaction_read_only: 'off',
    default_transaction_deferrable: 'off',
    statement_timeout: '0',
    lock_timeout: '0',
    idle_session_timeout: '0',
    idle_in_transaction_session_timeout: '0',
    ...((major ?? 0) >= TRANSACTION_TIMEOUT_VERSION && { transaction_timeout: '0' }),
  };
}

/**
 * The application_name with which the testing API copies and replaces a database. Routers let its commands pass beside
 * idle clients, and do not end those.
 */
export const TESTING_APPLICATION_NAME = 'understudy_testing';
