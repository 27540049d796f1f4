// The session audit: one query that asks a backend which session state it holds. SQL text can only suggest that a
// session has created temporary tables, locks or settings. The audit, run after the transaction, gives the definite
// answer. The result includes the `pins`: the kinds of state that force the session to stay on this backend.

import type { BackendPinReason } from '@understudy/core/recovery';
import { isRoleSetting } from '@understudy/core/sql';
import {
  decodeHexText,
  hexEncodeSqlExpression,
  quoteAsciiLiteral,
  ROLE_OID,
  ROLE_OID_SQL,
} from '../backend/settings-set.ts';
import type { SessionAuditResult } from './pins.ts';

/**
 * Builds the query for the session state that another client must not see. It returns one row: temporary objects,
 * advisory locks, WITH HOLD cursors, statements prepared with SQL, LISTEN channels, session settings, role, session
 * user, the values of `customNames` (which pg_settings does not list), the role's OID, and whether any statement is
 * prepared at protocol level. Extension settings are null unless the session has set them.
 *
 * All names are schema-qualified, because the client's search path and role are in effect. The query runs after every
 * transaction that may have had side effects, so it must be cheap. It reads the catalog only through indexes,
 * and it calls the functions behind PostgreSQL's views directly, once each.
 */
export const buildSessionAuditQuery = (user: string, customNames: readonly string[]): string => `SELECT
  EXISTS (SELECT FROM pg_catalog.pg_depend
    WHERE refclassid OPERATOR(pg_catalog.=) ${PG_NAMESPACE_OID} AND refobjid OPERATOR(pg_catalog.=) pg_catalog.pg_my_temp_schema()),
  EXISTS (SELECT FROM pg_catalog.pg_lock_status() WHERE locktype OPERATOR(pg_catalog.=) 'advisory' AND pid OPERATOR(pg_catalog.=) pg_catalog.pg_backend_pid()),
  EXISTS (SELECT FROM pg_catalog.pg_cursor() WHERE is_holdable),
  pg_catalog.bool_or(from_sql),
  ${hexEncodeSqlExpression('pg_catalog.to_json(ARRAY(SELECT pg_catalog.pg_listening_channels()))')},
  ${hexEncodeSqlExpression(`SELECT pg_catalog.json_object_agg(pg_catalog.lower(name), CASE WHEN source OPERATOR(pg_catalog.=) 'session' THEN pg_catalog.current_setting(name) END)
    FROM pg_catalog.pg_show_all_settings() WHERE source OPERATOR(pg_catalog.=) 'session' OR name OPERATOR(pg_catalog.~~) '%.%'`)},
  ${hexEncodeSqlExpression("pg_catalog.current_setting('role')")},
  ${hexEncodeSqlExpression(`CASE WHEN pg_catalog.current_setting('session_authorization') OPERATOR(pg_catalog.<>) ${quoteAsciiLiteral(user)}
    THEN pg_catalog.current_setting('session_authorization') END`)},
  ${hexEncodeSqlExpression(`SELECT pg_catalog.json_object_agg(asked, pg_catalog.current_setting(asked, true))
    FROM pg_catalog.unnest(ARRAY[${customNames.map(quoteAsciiLiteral).join(', ')}]::pg_catalog.text[]) AS asked`)},
  ${hexEncodeSqlExpression(ROLE_OID_SQL)},
  pg_catalog.bool_or(NOT from_sql)
  FROM pg_catalog.pg_prepared_statement()`;

/**
 * Settings that apply only to the current transaction. transaction_timeout is not listed, because it is a session
 * setting despite its name.
 */
const TRANSACTION_SETTINGS: ReadonlySet<string> = new Set([
  'transaction_isolation',
  'transaction_read_only',
  'transaction_deferrable',
]);

/** NamespaceRelationId in pg_namespace.h */
const PG_NAMESPACE_OID = "'2615'";

/** Parses the row returned by the audit query. Returns null if the row is missing or malformed. */
export function parseSessionAuditRow(row: readonly (string | null)[] | undefined): SessionAuditResult | null {
  if (row === undefined || row.length !== 11) return null;
  const [temporary, locks, cursors, sqlPrepared] = row;
  const [channels, settings, role, user, custom, roleOid] = row.slice(4, -1).map(decodeHexText);
  const pins: BackendPinReason[] = [];
  if (temporary === 't') pins.push('temporary objects');
  if (locks === 't') pins.push('advisory locks');
  if (cursors === 't') pins.push('cursors with hold');
  if (sqlPrepared === 't') pins.push('statements prepared with SQL');
  const listedSettings = parseSettingValues(settings);
  const sessionSettings = toSettingsMap(listedSettings, name => !TRANSACTION_SETTINGS.has(name));
  if (role !== null && role !== undefined && role !== 'none') sessionSettings.set('role', role);
  if (user !== null && user !== undefined) sessionSettings.set('session_authorization', user);
  if (roleOid && [...sessionSettings.keys()].some(isRoleSetting)) sessionSettings.set(ROLE_OID, roleOid);
  return {
    pins,
    channels: JSON.parse(channels ?? '[]') as string[],
    settings: sessionSettings,
    customSettings: toSettingsMap(parseSettingValues(custom), name => !(name in listedSettings)),
    hasPreparedStatements: row.at(-1) === 't',
  };
}

type SettingValues = Readonly<Record<string, string | null>>;

const parseSettingValues = (json: string | null | undefined): SettingValues =>
  JSON.parse(json ?? '{}') as SettingValues;

const toSettingsMap = (values: SettingValues, include: (name: string) => boolean): Map<string, string> =>
  new Map(
    Object.entries(values).flatMap(([name, value]) =>
      value !== null && include(name) ? [[name, value] as const] : [],
    ),
  );
