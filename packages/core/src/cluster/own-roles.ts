/** The superuser as which agents log in. What people do to roles of their own does not concern it. */
export const AGENT_ROLE = 'understudy_agent';
/** As which replicas stream, and keep their slots in step. */
export const REPLICATION_ROLE = 'understudy_replication';
