// The SQL that `understudy proxy --setup-sql` prints.

import { ROUTER_ROLE } from '@understudy/core/cluster';

/**
 * Creates the router's role, and a function with which the router looks up password verifiers. For PostgreSQL servers
 * that Understudy does not manage, a superuser runs this SQL once on the primary, in the database named by
 * --router-database. Only superusers can read pg_authid, so the function is SECURITY DEFINER with a fixed search_path,
 * and only the router's role may call it.
 */
export const ROUTER_SETUP_SQL: string = `-- The role with which the proxy asks the servers where they are. Choose a password, and give it to the proxy in UNDERSTUDY_ROUTER_PASSWORD.
CREATE ROLE ${ROUTER_ROLE} LOGIN PASSWORD 'choose-a-password';
-- To see how far replicas are, also right after a failover.
GRANT pg_monitor TO ${ROUTER_ROLE};
-- To read the system catalogs of the databases that are closed to PUBLIC. Repeat the GRANT for those that you close later.
DO $$ DECLARE closed pg_catalog.name; BEGIN
  FOR closed IN SELECT datname FROM pg_catalog.pg_database
    WHERE datallowconn AND NOT pg_catalog.has_database_privilege('${ROUTER_ROLE}', oid, 'CONNECT')
  LOOP
    EXECUTE pg_catalog.format('GRANT CONNECT ON DATABASE %I TO ${ROUTER_ROLE}', closed);
  END LOOP;
END $$;
-- The SCRAM verifier of whoever logs in to the proxy, for the proxy alone. It works only if a superuser creates it.
DO $$ BEGIN
  IF NOT pg_catalog.has_column_privilege('pg_catalog.pg_authid', 'rolpassword', 'SELECT') THEN
    RAISE WARNING 'You may not read passwords, so the proxy cannot either. List the roles that log in with --users.';
  END IF;
END $$;
CREATE SCHEMA understudy;
REVOKE ALL ON SCHEMA understudy FROM PUBLIC;
CREATE FUNCTION understudy.user_secret(user_name pg_catalog.name, OUT verifier pg_catalog.text, OUT valid_until pg_catalog.timestamptz, OUT can_login pg_catalog.bool)
  RETURNS SETOF pg_catalog.record LANGUAGE sql STABLE STRICT SECURITY DEFINER SET search_path = pg_catalog, pg_temp
  AS $$ SELECT a.rolpassword, a.rolvaliduntil, a.rolcanlogin FROM pg_catalog.pg_authid a WHERE a.rolname = user_name $$;
REVOKE ALL ON FUNCTION understudy.user_secret(pg_catalog.name) FROM PUBLIC;
GRANT USAGE ON SCHEMA understudy TO ${ROUTER_ROLE};
GRANT EXECUTE ON FUNCTION understudy.user_secret(pg_catalog.name) TO ${ROUTER_ROLE};
`;
