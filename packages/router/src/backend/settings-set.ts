// An immutable set of session settings, and the SQL that changes a backend from one set to another.

import { createHash } from 'node:crypto';
import { isParserSetting, isRoleSetting } from '@understudy/sql';
import { countCharacters, createStringCache } from './string-cache.ts';

/**
 * Settings that determine how names are resolved. If one of these settings changes, PostgreSQL resolves the names in a
 * prepared statement again at execution, but the statement keeps its original parameter types.
 */
const NAME_RESOLUTION_SETTINGS: ReadonlySet<string> = new Set(['search_path', 'role', 'session_authorization']);

/**
 * An entry that accompanies `role` and `session_authorization`, and is never sent to a server. A backend keeps a role's
 * OID, so one that was given the same name earlier may have a role that has since been dropped or renamed.
 */
export const ROLE_OID = 'role oid';
/** Unlike CURRENT_USER, this raises no error if the session's role has been dropped. */
export const ROLE_NAME_SQL = `pg_catalog.current_setting(CASE
  WHEN pg_catalog.current_setting('role') OPERATOR(pg_catalog.=) 'none' THEN 'session_authorization' ELSE 'role' END)`;
export const ROLE_OID_SQL: string = `pg_catalog.to_regrole(pg_catalog.quote_ident(${ROLE_NAME_SQL}))::pg_catalog.oid`;
export const isRoleEntry = (name: string): boolean => name === ROLE_OID || isRoleSetting(name);

/** Maximum size of the interned sets. Interning lets clients with equal settings share one object. */
const MAX_INTERNED_BYTES = 4 * 1024 * 1024;
/** A longer signature is replaced by its digest, because signatures are parts of the keys of other caches. */
const MAX_SIGNATURE_LENGTH = 512;

/**
 * Maps each lowercase setting name to its value, in the form that the server reports. Instances are immutable and
 * shared between sessions and backends.
 */
export class SettingValueMap {
  static readonly #interned = createStringCache<SettingValueMap>(MAX_INTERNED_BYTES, each =>
    countCharacters(each.values),
  );
  static readonly EMPTY: SettingValueMap = SettingValueMap.of(new Map());

  readonly values: ReadonlyMap<string, string>;
  /** A key that is equal for equal sets. */
  readonly signature: string;
  /**
   * Like `signature`, but covers only the parser settings (such as DateStyle) and the role. These settings are built
   * into a prepared statement or its plan, so a statement can be shared only between sessions with the same key.
   */
  readonly parserSettingsKey: string;

  /**
   * Like `signature`, but covers only the parser settings, the role and the search path. The same SQL text, when parsed
   * afresh, has the same meaning in all sessions with the same key.
   */
  readonly nameResolutionKey: string;
  /**
   * Like `signature`, but covers only the search path and the role, because the path can refer to the role's schema.
   */
  readonly searchPathKey: string;
  readonly hasRoleOrCustomSetting: boolean;

  private constructor(values: ReadonlyMap<string, string>, signature: string) {
    this.values = values;
    this.signature = signature;
    this.hasRoleOrCustomSetting = [...values.keys()].some(name => name === 'role' || name.includes('.'));

    this.parserSettingsKey = computeSignature(
      [...values].filter(([name]) => isParserSetting(name) || isRoleSetting(name)),
    );
    this.searchPathKey = computeSignature([...values].filter(([name]) => NAME_RESOLUTION_SETTINGS.has(name)));

    this.nameResolutionKey = computeSignature(
      [...values].filter(([name]) => isParserSetting(name) || NAME_RESOLUTION_SETTINGS.has(name)),
    );
  }

  static of(values: ReadonlyMap<string, string>): SettingValueMap {
    const signature = computeSignature([...values]);
    let found = SettingValueMap.#interned.get(signature);
    if (found === undefined) {
      found = new SettingValueMap(new Map(values), signature);
      SettingValueMap.#interned.set(signature, found);
    }
    return found;
  }

  equals(other: SettingValueMap): boolean {
    return this === other || this.signature === other.signature;
  }

  /** Returns the set with these changes applied. A null value removes a setting. */
  with(changes: Iterable<readonly [name: string, value: string | null]>): SettingValueMap {
    const values = new Map(this.values);
    for (const [name, value] of changes) {
      if (value === null) values.delete(name);
      else values.set(name, value);
    }
    if (!IDENTITY_SETTINGS.some(name => values.has(name))) values.delete(ROLE_OID);
    return SettingValueMap.of(values);
  }
}

function computeSignature(entries: readonly (readonly [string, string])[]): string {
  if (entries.length === 0) return '';
  const text = JSON.stringify([...entries].sort(([a], [b]) => (a < b ? -1 : 1)));
  return text.length > MAX_SIGNATURE_LENGTH ? createHash('sha256').update(text).digest('base64') : text;
}

/** True if changing this setting can change how names are resolved. */
export function affectsNameResolution(name: string): boolean {
  return NAME_RESOLUTION_SETTINGS.has(name);
}

/**
 * These settings determine the privileges with which other settings are changed, so they are reset first and normally
 * set last. session_authorization must come before role, because setting session_authorization also changes the role.
 */
const IDENTITY_SETTINGS = ['session_authorization', 'role'] as const;

/**
 * Settings with several components, where setting one component leaves the others unchanged. For example, the DateStyle
 * `ISO`, which JDBC sends at login, keeps the current order of day and month. Such a setting must be reset before it
 * gets a new value.
 */
const PARTIAL_VALUE_SETTINGS: ReadonlySet<string> = new Set(['datestyle']);

/** Quotes text as an SQL string literal that contains only ASCII characters. */
export const quoteAsciiLiteral = (text: string): string => {
  // Use escapes for non-ASCII characters, because the backend may have any client encoding.
  const ascii = text
    .replaceAll('\\', '\\\\')
    .replaceAll(/[^\x20-\x7e]/gu, c => `\\U${(c.codePointAt(0) as number).toString(16).padStart(8, '0')}`);
  const quoted = `'${ascii.replaceAll("'", "''")}'`;
  return ascii.includes('\\') ? `E${quoted}` : quoted;
};

/** Quotes an SQL identifier, with Unicode escapes so that it is valid in any client encoding. */
function quoteAsciiIdentifier(name: string): string {
  const quoted = `"${name.replaceAll('"', '""')}"`;
  const ascii = quoted.replaceAll(
    /[^\x20-\x5b\x5d-\x7e]/gu,
    c => `\\+${(c.codePointAt(0) as number).toString(16).padStart(6, '0')}`,
  );
  return ascii === quoted ? quoted : `U&${ascii}`;
}

/**
 * Quotes each dot-separated part of a setting name separately, because the whole name may exceed the identifier length
 * limit.
 */
export const quoteSettingName = (name: string): string => name.split('.').map(quoteAsciiIdentifier).join('.');

/**
 * Wraps an SQL expression so that its value is returned as hex-encoded UTF-8. The result is the same in every client
 * encoding, even an encoding that cannot represent the value. Decode the result with {@link decodeHexText}.
 */
export const hexEncodeSqlExpression = (expression: string): string =>
  `pg_catalog.encode(pg_catalog.convert_to((${expression})::pg_catalog.text, 'UTF8'), 'hex')`;

export const decodeHexText = (hex: string | null | undefined): string | null =>
  hex == null ? null : Buffer.from(hex, 'hex').toString();

/**
 * Builds a set_config() call. The `IS NULL` keeps the server from returning the new value, which the client encoding
 * may be unable to represent.
 */
const buildSetConfigCall = (name: string, value: string): string =>
  `pg_catalog.set_config(${quoteAsciiLiteral(name)}, ${quoteAsciiLiteral(value)}, false) IS NULL`;
const buildResetSql = (name: string): string =>
  name === 'session_authorization' ? 'RESET SESSION AUTHORIZATION' : `RESET ${quoteSettingName(name)}`;

/**
 * Returns the statements that change a backend's settings from `applied` to `wanted`, if the two differ. `runAs`
 * selects whose privileges are used to change the settings: the login user's, or those of the session's role.
 */
export function buildSettingStatements(
  applied: SettingValueMap,
  wanted: SettingValueMap,
  runAs: 'user' | 'role' = 'user',
): string[] {
  if (applied.equals(wanted)) return [];
  const resets: string[] = [];
  const setConfigCalls: string[] = [];
  for (const name of IDENTITY_SETTINGS) if (applied.values.has(name)) resets.push(buildResetSql(name));
  for (const [name, value] of applied.values) {
    const needsReset = PARTIAL_VALUE_SETTINGS.has(name) ? wanted.values.get(name) !== value : !wanted.values.has(name);
    if (needsReset && !isRoleEntry(name)) resets.push(buildResetSql(name));
  }
  for (const [name, value] of wanted.values) {
    if (!isRoleEntry(name) && applied.values.get(name) !== value) setConfigCalls.push(buildSetConfigCall(name, value));
  }
  const identityCalls = IDENTITY_SETTINGS.flatMap(name => {
    const value = wanted.values.get(name);
    return value === undefined ? [] : [buildSetConfigCall(name, value)];
  });
  setConfigCalls.splice(runAs === 'role' ? 0 : setConfigCalls.length, 0, ...identityCalls);
  return [...resets, ...(setConfigCalls.length === 0 ? [] : [`SELECT ${setConfigCalls.join(', ')}`])];
}
