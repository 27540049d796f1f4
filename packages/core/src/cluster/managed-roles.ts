// Names of the PostgreSQL roles that Understudy creates and manages.

/**
 * The superuser that agents log in as. A dedicated role keeps agents independent of changes that a DBA makes to other
 * roles.
 */
export const AGENT_ROLE = 'understudy_agent';
/** The role that replicas use for streaming and for slot synchronization. */
export const REPLICATION_ROLE = 'understudy_replication';
