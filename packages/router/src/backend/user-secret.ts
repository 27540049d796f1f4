// Says whether the router may call understudy.user_secret on an external server, where any role with CREATE on the
// database can make a function of that name. It would run with the router's rights, and decide who logs in.

/** Returns `t` if the owners of the schema and of each such function have all the rights of the current role. */
export const IS_USER_SECRET_TRUSTED_SQL: string = `SELECT pg_catalog.bool_and(o.rolsuper OR (NOT me.rolsuper AND pg_catalog.pg_has_role(o.oid, me.oid, 'USAGE')))
  FROM pg_catalog.pg_proc AS p, pg_catalog.pg_namespace AS n, pg_catalog.pg_roles AS o, pg_catalog.pg_roles AS me
  WHERE p.proname OPERATOR(pg_catalog.=) 'user_secret' AND n.nspname OPERATOR(pg_catalog.=) 'understudy'
    AND p.pronamespace OPERATOR(pg_catalog.=) n.oid AND me.rolname OPERATOR(pg_catalog.=) CURRENT_USER
    AND o.oid OPERATOR(pg_catalog.=) ANY (ARRAY[p.proowner, n.nspowner])`;
