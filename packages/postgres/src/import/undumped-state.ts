// Reads what pg_dump and pg_dumpall leave out without a word, as statements that restore it. Each statement is one
// line of ASCII, so that it also runs in single-user mode.

import type { Endpoint } from '../client/connection.ts';
import { queryColumn } from './logical/catalog.ts';

/** Builds an SQL expression whose value is an SQL expression for `text`. */
const quoteSql = (text: string): string =>
  `format('convert_from(decode(%L, ''hex''), ''UTF8'')', encode(convert_to(${text}, 'UTF8'), 'hex'))`;

/** ALTER ROLE checks each setting, but would take a list such as a search path for one name. */
const RESTORE_ALL_ROLES_SQL = [
  'DO $$ DECLARE settings text[] := %s; s text; BEGIN FOREACH s IN ARRAY settings LOOP',
  "EXECUTE format('ALTER ROLE ALL SET %%I TO %%L', split_part(s, '=', 1), substr(s, strpos(s, '=') + 1)); END LOOP;",
  'UPDATE pg_db_role_setting SET setconfig = settings WHERE (setdatabase, setrole) = (0, 0); END $$',
].join(' ');

/** Reads the settings of ALTER ROLE ALL SET. Throws the errors of withConnection. */
export function dumpSettingsOfAllRoles(server: Endpoint): Promise<readonly string[]> {
  const sql = `SELECT format($sql$${RESTORE_ALL_ROLES_SQL} $sql$, ${quoteSql('setconfig::text')})
    FROM pg_db_role_setting WHERE (setdatabase, setrole) = (0, 0)`;
  return queryColumn(server, sql);
}

/**
 * No command changes an extension's owner, so this does what InsertExtensionTuple in extension.c does. pg_upgrade gives
 * each extension to the bootstrap superuser (OID 10), and keeps the OIDs of roles. Dependencies are recorded only on
 * roles from FirstUnpinnedObjectId (12000) on.
 */
const RESTORE_OWNER_SQL = [
  'WITH e AS (UPDATE pg_extension e SET extowner = r.oid FROM pg_authid r WHERE r.oid = %s AND extname = %s',
  'AND extowner = 10 RETURNING e.oid, extowner) INSERT INTO pg_shdepend',
  "SELECT d.oid, 'pg_extension'::regclass, e.oid, 0, 'pg_authid'::regclass, extowner, 'o'",
  'FROM e, pg_database d WHERE datname = current_database() AND extowner >= 12000',
].join(' ');

/** Selects a `statement` for each extension whose owner pg_upgrade changes. */
export const EXTENSION_OWNERS_SQL: string = `SELECT format($sql$${RESTORE_OWNER_SQL}$sql$, extowner, ${quoteSql('extname::text')}) AS statement
  FROM pg_extension WHERE extowner <> 10`;
