// The queries of a session audit, which asks a backend for the session state that it holds. SQL text can often only
// suggest that a session has created temporary tables, locks or settings.
//
// All names are schema-qualified, because the client's search path and role are in effect. The queries read the catalog
// only through indexes, and call the functions behind PostgreSQL's views directly.

import { isRoleSetting } from '@understudy/sql';
import {
  decodeHexText,
  hexEncodeSqlExpression,
  quoteAsciiLiteral,
  ROLE_OID,
  ROLE_OID_SQL,
} from '../backend/settings-set.ts';
import { AUDITABLE_PINS, type AuditablePin, type PinAuditResult } from './pins.ts';

/** All session state that an audit has found on a backend. */
export interface SessionAuditResult extends PinAuditResult {
  /**
   * The built-in and extension settings that were set in the session. Custom settings are in `customSettings`, because
   * pg_settings does not list them.
   */
  readonly settings: ReadonlyMap<string, string>;
  /** The values of the custom settings that the audit queried by name. Settings without a value are absent. */
  readonly customSettings: ReadonlyMap<string, string>;
  /** True if the backend has protocol-level prepared statements. */
  readonly hasPreparedStatements: boolean;
}

type Row = readonly (string | null)[];

const ROWS_OF_PINS: Readonly<Record<AuditablePin, string>> = {
  // 2615 is NamespaceRelationId in pg_namespace.h.
  'temporary objects': `pg_catalog.pg_depend
    WHERE refclassid OPERATOR(pg_catalog.=) '2615' AND refobjid OPERATOR(pg_catalog.=) pg_catalog.pg_my_temp_schema()`,
  'advisory locks': `pg_catalog.pg_lock_status()
    WHERE locktype OPERATOR(pg_catalog.=) 'advisory' AND pid OPERATOR(pg_catalog.=) pg_catalog.pg_backend_pid()`,
  'cursors with hold': 'pg_catalog.pg_cursor() WHERE is_holdable',
  'statements prepared with SQL': 'pg_catalog.pg_prepared_statement() WHERE from_sql',
};
const CHANNELS_SQL = hexEncodeSqlExpression('pg_catalog.to_json(ARRAY(SELECT pg_catalog.pg_listening_channels()))');

/** Builds the query for one row: the LISTEN channels, and for each of `kinds` whether the backend has such a pin. */
export const buildPinAuditQuery = (kinds: readonly AuditablePin[]): string =>
  `SELECT ${[CHANNELS_SQL, ...kinds.map(kind => `EXISTS (SELECT FROM ${ROWS_OF_PINS[kind]})`)].join(', ')}`;

export const parsePinAuditRow = (kinds: readonly AuditablePin[], [channels, ...found]: Row): PinAuditResult => ({
  kinds,
  pins: kinds.filter((_, i) => found[i] === 't'),
  channels: JSON.parse(decodeHexText(channels) ?? '[]') as string[],
});

/**
 * Builds the query for all session state that another client must not see. It returns one row: that of
 * {@link buildPinAuditQuery}, the session settings, the role, the session user, the values of `customNames` (which
 * pg_settings does not list), the role's OID, and whether any statement is prepared at protocol level. Extension
 * settings are null unless the session has set them.
 */
export const buildSessionAuditQuery = (user: string, customNames: readonly string[]): string =>
  `${buildPinAuditQuery(AUDITABLE_PINS)},
  ${hexEncodeSqlExpression(`SELECT pg_catalog.json_object_agg(pg_catalog.lower(name), CASE WHEN source OPERATOR(pg_catalog.=) 'session' THEN pg_catalog.current_setting(name) END)
    FROM pg_catalog.pg_show_all_settings() WHERE source OPERATOR(pg_catalog.=) 'session' OR name OPERATOR(pg_catalog.~~) '%.%'`)},
  ${hexEncodeSqlExpression("pg_catalog.current_setting('role')")},
  ${hexEncodeSqlExpression(`CASE WHEN pg_catalog.current_setting('session_authorization') OPERATOR(pg_catalog.<>) ${quoteAsciiLiteral(user)}
    THEN pg_catalog.current_setting('session_authorization') END`)},
  ${hexEncodeSqlExpression(`SELECT pg_catalog.json_object_agg(asked, pg_catalog.current_setting(asked, true))
    FROM pg_catalog.unnest(ARRAY[${customNames.map(quoteAsciiLiteral).join(', ')}]::pg_catalog.text[]) AS asked`)},
  ${hexEncodeSqlExpression(ROLE_OID_SQL)},
  EXISTS (SELECT FROM pg_catalog.pg_prepared_statement() WHERE NOT from_sql)`;

/**
 * Settings that apply only to the current transaction. transaction_timeout is not listed, because it is a session
 * setting despite its name.
 */
const TRANSACTION_SETTINGS: ReadonlySet<string> = new Set([
  'transaction_isolation',
  'transaction_read_only',
  'transaction_deferrable',
]);

/** Parses the row of {@link buildSessionAuditQuery}. */
export function parseSessionAuditRow(row: Row): SessionAuditResult {
  const [settings, role, user, custom, roleOid] = row.slice(1 + AUDITABLE_PINS.length, -1).map(decodeHexText);
  const listedSettings = parseSettingValues(settings);
  const sessionSettings = toSettingsMap(listedSettings, name => !TRANSACTION_SETTINGS.has(name));
  if (role !== null && role !== undefined && role !== 'none') sessionSettings.set('role', role);
  if (user !== null && user !== undefined) sessionSettings.set('session_authorization', user);
  if (roleOid && [...sessionSettings.keys()].some(isRoleSetting)) sessionSettings.set(ROLE_OID, roleOid);
  return {
    ...parsePinAuditRow(AUDITABLE_PINS, row),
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
