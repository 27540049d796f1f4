// SQL fragments that read the functions behind PostgreSQL's statistics views. The views join catalog tables, so a query
// on them blocks while another session locks those tables.

/** FROM item with the columns of pg_stat_activity that need no catalog join. */
export const STAT_ACTIVITY_SQL = 'pg_catalog.pg_stat_get_activity(NULL)';
/** FROM item equivalent to pg_stat_replication: `w` has the state of each walsender, and `a` its session details. */
export const STAT_REPLICATION_SQL =
  'pg_catalog.pg_stat_get_wal_senders() AS w, pg_catalog.pg_stat_get_activity(w.pid) AS a';
