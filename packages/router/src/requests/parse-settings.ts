// Gives a named statement's constants the values that one server would give them. PostgreSQL converts a constant such
// as '2020-01-01' at the Parse, and keeps the value when the time zone changes. It converts the constant again at a use
// under a search path that leads to other schemas, or under another role if a table has row security.
//
// The router follows that state. When it must parse the statement again, it puts the settings of the last conversion in
// force for the time of that Parse.
//
// Source: RevalidateCachedQuery in src/backend/utils/cache/plancache.c

import { PARSER_SETTINGS, TextTrait } from '@understudy/sql';
import { BackendMessageType, backend, frontend } from '@understudy/wire';
import type { BackendConnection } from '../backend/connection.ts';
import { InternalStatement } from '../backend/internal-statement.ts';
import type { ResponseHandler } from '../backend/pending-responses.ts';
import {
  type ClientPreparedStatement,
  type ConstantConversion,
  recordConversion,
} from '../backend/prepared-statements.ts';
import { STATEMENT_NAME_PREFIX } from '../backend/query-text-cache.ts';
import { decodeHexText, hexEncodeSqlExpression, ROLE_NAME_SQL, SettingValueMap } from '../backend/settings-set.ts';
import type { ClientRequest } from './client-request.ts';
import { describeRequest } from './description/describe-request.ts';
import { isQueryOrDml } from './description/statements.ts';

/** The encoding is left out, because it also applies to the messages around the Parse. */
const NAMES = [...PARSER_SETTINGS].filter(name => name !== 'client_encoding');
const PATH_NAMES = ['search_path', 'role'];
const valuesSql = (
  names: readonly string[],
): string => `(SELECT pg_catalog.json_object_agg(name, pg_catalog.current_setting(name))
  FROM pg_catalog.unnest('{${names.join()}}'::pg_catalog.text[]) AS name)`;
const APPLY_STEP_SQL =
  '(SELECT pg_catalog.count(pg_catalog.set_config(key, value, true)) FROM pg_catalog.json_each_text(step))';
const field = (name: string): string => `($1::pg_catalog.json OPERATOR(pg_catalog.->) '${name}')`;

const HAS_ROW_SECURITY_SQL = `EXISTS (WITH RECURSIVE used (id) AS (
    SELECT c.oid FROM pg_catalog.json_array_elements(${field('relations')}) r, pg_catalog.pg_class c, pg_catalog.pg_namespace n
    WHERE relname OPERATOR(pg_catalog.=) (r OPERATOR(pg_catalog.->>) 'name')::pg_catalog.name AND n.oid OPERATOR(pg_catalog.=) relnamespace
      AND COALESCE(nspname OPERATOR(pg_catalog.=) (r OPERATOR(pg_catalog.->>) 'schema'), pg_catalog.pg_table_is_visible(c.oid))
    UNION SELECT pg_catalog.unnest(ARRAY(SELECT refobjid FROM pg_catalog.pg_rewrite w, pg_catalog.pg_depend
      WHERE ev_class OPERATOR(pg_catalog.=) id AND classid OPERATOR(pg_catalog.=) w.tableoid AND objid OPERATOR(pg_catalog.=) w.oid)) FROM used)
  SELECT FROM used WHERE (SELECT relrowsecurity FROM pg_catalog.pg_class WHERE oid OPERATOR(pg_catalog.=) id))`;

/**
 * True if a server would convert the constants again. Different paths can lead to the same schemas, so the query takes
 * the path and the role of the last use for a moment. A role that the session can no longer take counts as a change.
 */
const IS_CONVERTED_AGAIN_SQL = `CASE WHEN COALESCE(${field('lastUse')} OPERATOR(pg_catalog.->>) 'role', 'none') OPERATOR(pg_catalog.=) 'none'
    OR pg_catalog.pg_has_role(SESSION_USER, pg_catalog.to_regrole(pg_catalog.quote_ident(${field('lastUse')} OPERATOR(pg_catalog.->>) 'role')), 'MEMBER')
  THEN (SELECT pg_catalog.count(DISTINCT seen[2]) OPERATOR(pg_catalog.>) 1 OR (pg_catalog.count(DISTINCT seen[3]) OPERATOR(pg_catalog.>) 1 AND ${HAS_ROW_SECURITY_SQL})
    FROM (SELECT ARRAY[${APPLY_STEP_SQL}::pg_catalog.text, pg_catalog.current_schemas(false)::pg_catalog.text, ${ROLE_NAME_SQL}] AS seen
      FROM pg_catalog.unnest(ARRAY[${field('lastUse')}, ${valuesSql(PATH_NAMES)}]) AS step OFFSET 0) steps)
  ELSE true END`;

const ALL_NAMES = [...PATH_NAMES, ...NAMES];
const reportSql = (names: readonly string[]): string =>
  hexEncodeSqlExpression(
    `pg_catalog.json_build_array(pg_catalog.current_schemas(false)::pg_catalog.text, ${ROLE_NAME_SQL}, ${names.map(name => `pg_catalog.current_setting('${name}')`).join()})`,
  );
// A backend plans these again after each change of the path, so the router sends the shortest that will do.
const PATH_QUERY = new InternalStatement('path', `SELECT ${reportSql(PATH_NAMES)}`);
const SETTINGS_QUERY = new InternalStatement('parser_settings', `SELECT ${reportSql(ALL_NAMES)}`);
const USE_QUERY = new InternalStatement(
  'statement_use',
  `SELECT ${reportSql(ALL_NAMES)}, ${IS_CONVERTED_AGAIN_SQL}, ${HAS_ROW_SECURITY_SQL}`,
);

/** Returns the parameter of the queries in this file, in ASCII. NULL stands for a setting's default. */
function encodeParameter(
  { classification }: ClientPreparedStatement,
  { settings, lastUse }: ConstantConversion,
): string {
  const toJson = (names: readonly string[], { values }: SettingValueMap): string =>
    names.map(name => `"${name}":${JSON.stringify(values.get(name) ?? null)}`).join();
  const { referencedNames, namesOfWrites } = classification.parsed;
  const relations = JSON.stringify(
    [referencedNames, namesOfWrites].flatMap(each => [...each.relations, ...each.writtenRelations]),
  );
  // DateStyle starts from its default, because a value may name only one of its two parts.
  const json = `{"settings":{"datestyle":null,${toJson(NAMES, settings)}},"lastUse":{${toJson(PATH_NAMES, lastUse)}},"relations":${relations}}`;
  return json.replace(/[^ -~]/g, char => `\\u${char.charCodeAt(0).toString(16).padStart(4, '0')}`);
}

/** Returns the settings that are in force on the connection, or null if its transaction may have changed them. */
const getKnownSettings = (connection: BackendConnection): SettingValueMap | null =>
  connection.hasUnknownParserSettings || connection.hasUnknownPath ? null : connection.appliedSettings;

const hasConvertedConstants = ({ clientName, text }: ClientPreparedStatement): boolean =>
  clientName !== '' && (text.traits & TextTrait.settingDependent) !== 0;

/**
 * Returns true if a query of this file might change what the request does outside a transaction. After an Execute, the
 * server treats a command such as CALL or VACUUM as part of a transaction block (exec_execute_message in postgres.c).
 */
export const needsKnownSettings = (request: ClientRequest, connection: BackendConnection): boolean =>
  !describeRequest(request).isOnlyQueriesOrDml &&
  getKnownSettings(connection) === null &&
  request.messages.some(({ statement }) => statement !== null && hasConvertedConstants(statement));

/** Has the backend report the settings of a Parse or a use, and records the statement's state after it. */
function observe(
  statement: ClientPreparedStatement,
  conversion: ConstantConversion,
  connection: BackendConnection,
  event: 'parse' | 'use',
): void {
  const known = getKnownSettings(connection);
  const parserSettings = connection.hasUnknownParserSettings ? null : connection.appliedSettings;
  const isAsNew = event === 'parse' || !mayParseDifferently(statement, connection);
  const onMessage: ResponseHandler['onMessage'] = (type, chunk, start, end) => {
    if (type !== BackendMessageType.dataRow) return;
    const [report, answer, rowSecurity] = backend.readDataRow(chunk, start, end);
    const [schemas, role, ...values]: [string, string, ...string[]] = JSON.parse(decodeHexText(report)!);
    const now = known ?? SettingValueMap.of(new Map(values.map((value, i) => [ALL_NAMES[i]!, value])));
    const last = statement.conversion!;
    const { resolved } = last;
    const hasRowSecurity = rowSecurity ? rowSecurity === 't' : last.hasRowSecurity;
    const isConverted = resolved
      ? schemas !== resolved.schemas || (role !== resolved.role && hasRowSecurity)
      : answer === 't';
    const settings = isAsNew || isConverted ? (parserSettings ?? now) : last.settings;
    // The copies on other backends stay valid for as long as the record is the same object.
    if (resolved && settings === last.settings && last.lastUse.searchPathKey === now.searchPathKey && !rowSecurity)
      return;
    recordConversion(statement, { settings, lastUse: now, resolved: { schemas, role }, hasRowSecurity }, connection);
  };
  const handler: ResponseHandler = { isInternal: true, onMessage };
  if (isAsNew || conversion.hasRowSecurity !== undefined)
    (parserSettings ? PATH_QUERY : SETTINGS_QUERY).send(connection, handler);
  else USE_QUERY.send(connection, handler, encodeParameter(statement, conversion));
}

/**
 * Records the settings of the client's Parse, which has just been queued. Call this only for a statement that is
 * analyzed at its Parse, because the query for unknown settings takes a snapshot.
 */
export function rememberParseSettings(statement: ClientPreparedStatement, connection: BackendConnection): void {
  if (!hasConvertedConstants(statement)) return;
  const settings = connection.appliedSettings;
  const conversion = { settings, lastUse: settings };
  recordConversion(statement, conversion, connection);
  if (getKnownSettings(connection) === null) observe(statement, conversion, connection, 'parse');
}

/** Records a Bind or Describe of a statement with a `conversion`. Call this when the backend has the statement. */
export function recordUse(
  statement: ClientPreparedStatement,
  conversion: ConstantConversion,
  connection: BackendConnection,
): void {
  const known = getKnownSettings(connection);
  if (known?.searchPathKey === conversion.lastUse.searchPathKey) return;
  // After a query of the router's, CALL could not commit. Such a statement goes by the text of the path.
  if (
    known === null ||
    (mayParseDifferently(statement, connection) && statement.classification.parsed.statements.every(isQueryOrDml))
  )
    observe(statement, conversion, connection, 'use');
  else recordConversion(statement, { settings: known, lastUse: known }, connection);
}

/** Returns true if a use under these settings finds the constants of a new Parse, and need not be recorded. */
export const isUnchangedByUse = ({ settings, lastUse }: ConstantConversion, current: SettingValueMap): boolean =>
  settings.parserSettingsKey === current.parserSettingsKey && lastUse.searchPathKey === current.searchPathKey;

/** Returns true if the backend might now give the statement's constants other values than their last conversion did. */
export const mayParseDifferently = ({ conversion }: ClientPreparedStatement, connection: BackendConnection): boolean =>
  conversion !== undefined &&
  (connection.hasUnknownParserSettings ||
    conversion.settings.parserSettingsKey !== connection.appliedSettings.parserSettingsKey);

const NAME = `${STATEMENT_NAME_PREFIX}switch`;
const CLOSE_SWITCH = Buffer.concat([
  frontend.encodeClose({ kind: 'portal', name: NAME }),
  frontend.encodeClose({ kind: 'statement', name: NAME }),
]);
/** Fetching the first row applies the values. Fetching the second restores those from before the first. */
const encodeSwitch = (values: string): Buffer =>
  Buffer.concat([
    CLOSE_SWITCH,
    frontend.encodeParse(
      NAME,
      `SELECT ${APPLY_STEP_SQL} FROM pg_catalog.unnest(ARRAY[${values}, ${valuesSql(NAMES)}]) AS step`,
    ),
  ]);
const SWITCH = encodeSwitch(field('settings'));
const SWITCH_UNLESS_CONVERTED = encodeSwitch(`CASE WHEN NOT ${IS_CONVERTED_AGAIN_SQL} THEN ${field('settings')} END`);
const FETCH_ROW = frontend.encodeExecute(NAME, 1);

/**
 * Has `queueParse` queue its messages under the settings that the constants must be converted with. `handler` receives
 * the errors of the messages around them. After an error, the rollback restores the settings.
 */
export function withParseSettings(
  statement: ClientPreparedStatement,
  connection: BackendConnection,
  handler: ResponseHandler,
  queueParse: () => void,
): void {
  const { conversion } = statement;
  recordConversion(statement, conversion, connection);
  if (conversion === undefined || !mayParseDifferently(statement, connection)) return queueParse();
  const hasSamePath = getKnownSettings(connection)?.searchPathKey === conversion.lastUse.searchPathKey;
  const bind = frontend.encodeBind(NAME, NAME, [encodeParameter(statement, conversion)]);
  connection.exchange(Buffer.concat([hasSamePath ? SWITCH : SWITCH_UNLESS_CONVERTED, bind, FETCH_ROW]), handler);
  queueParse();
  connection.exchange(Buffer.concat([FETCH_ROW, CLOSE_SWITCH]), handler);
}
