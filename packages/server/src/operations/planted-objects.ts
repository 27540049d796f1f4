// An extension's script runs as a superuser, with the extension's schema in its search path. It could therefore call a
// function that another role has put there. Extensions that are marked as trusted are written to withstand that.
// Source: "Security Considerations for Extensions" in PostgreSQL's manual.

import { UnderstudyError } from '@understudy/core/cluster';
import { type Endpoint, queryOnce } from '@understudy/postgres/client';
import pg from 'pg';

const TIMEOUT_MS = 30_000;

/** Selects other roles' operators in the scripts' search path, and their functions that the scripts seem to call. */
const plantedObjectsSql = (extension: string, schema: string): string => `WITH RECURSIVE available AS MATERIALIZED (
    SELECT v.*, installed_version FROM pg_available_extension_versions v JOIN pg_available_extensions USING (name) WHERE version = default_version
  ), needed AS (
    SELECT * FROM available WHERE name = ${extension} UNION SELECT a.* FROM available a JOIN needed n ON a.name = ANY (n.requires)
  ), scripts AS MATERIALIZED (
    SELECT regexp_replace(lower(encode(pg_read_binary_file(directory || file), 'escape')), '[[:space:]"]+[(]', '(', 'g') AS script
    FROM needed, (SELECT setting || '/extension/' FROM pg_config WHERE name = 'SHAREDIR') d (directory), pg_ls_dir(directory) file
    WHERE NOT trusted AND installed_version IS NULL AND starts_with(file, name || '--')
  )
  SELECT description FROM (
    SELECT 'function ' || oid::regprocedure, lower(proname) || '(', pronamespace, proowner FROM pg_proc
    UNION ALL SELECT 'operator ' || oid::regoperator, '', oprnamespace, oprowner FROM pg_operator
  ) o (description, call, namespace, owner) JOIN pg_roles r ON r.oid = owner JOIN pg_namespace n ON n.oid = namespace
  WHERE CASE WHEN NOT rolsuper AND (nspname IN (SELECT coalesce(schema, ${schema}) FROM needed)
      OR n.oid IN (SELECT extnamespace FROM pg_extension JOIN needed ON extname = name))
    THEN EXISTS (SELECT FROM scripts WHERE strpos(script, call) > 0) END LIMIT 1`;

/** Throws `extension-failed` if creating the extension in `schema` could run an ordinary role's code. */
export async function assertNoPlantedObjects(endpoint: Endpoint, name: string, schema: string): Promise<void> {
  const sql = plantedObjectsSql(pg.escapeLiteral(name), pg.escapeLiteral(schema));
  const [[row] = []] = await queryOnce(endpoint, { timeoutMs: TIMEOUT_MS }, sql);
  if (row !== undefined)
    throw new UnderstudyError('extension-failed', {
      name,
      why: `its script could run the ${row['description']} of another role as a superuser. Run CREATE EXTENSION yourself, with a SCHEMA in which only superusers can create objects`,
    });
}
