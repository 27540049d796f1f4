// Handles a RESET that no statement shows: set_config() with NULL, or a RESET in code or dynamic SQL. On a connection
// that has logged in without the client's startup settings, it returns to the server's default (see resets.ts).
//
// Logging in with those settings costs a pool for each set of them, so a session does that only if a RESET is likely.
// Otherwise a check follows each statement that could hide one, and fails the transaction if it did.

import { ANY_SETTING, type CatalogSnapshot, type Statement } from '@understudy/sql';
import { type ErrorFields, FrontendMessageType, type TransactionStatus } from '@understudy/wire';
import { quoteAsciiLiteral, type SettingValueMap } from '../backend/settings-set.ts';
import type { PoolUser } from '../pool/pool-users.ts';
import { type ClientRequest, getSettingNames } from '../requests/client-request.ts';
import { describeRequest } from '../requests/description/describe-request.ts';
import { bindSettingNames, isQueryOrDml } from '../requests/description/statements.ts';
import type { InternalCommands } from '../requests/request-progress.ts';
import { listUserFunctions, readParameters } from '../requests/setting-names.ts';
import { findCodeEffects, listSettingsInCode } from './request-analysis.ts';

/** SQL has no RAISE, so the check fails by asking for this setting, which does not exist. */
const FAILURE_MARKER = 'understudy_hidden_reset';

/** The startup settings that a request may reset without showing it. */
interface ResetRisk {
  readonly settings: readonly (readonly [name: string, value: string])[];
  readonly isLikely: boolean;
  /** False if the request may commit before a check can run. */
  readonly canBeChecked: boolean;
}

const mentions = ({ messages }: ClientRequest, pattern: RegExp): boolean =>
  messages.some(
    ({ chunk, start, end, statement }) =>
      pattern.test(chunk.toString('latin1', start, end)) ||
      (statement !== null && pattern.test(statement.text.textAndParameterTypes.toString('latin1'))),
  );

const mentionsReset = (request: ClientRequest): boolean =>
  mentions(request, /null|reset|default/i) ||
  request.messages.some(
    message => message.type === FrontendMessageType.bind && readParameters(message).some(({ value }) => value === null),
  );

/** Returns null if the request can reset none of the startup settings. `status` is the one before the request. */
export function findResetRisk(
  request: ClientRequest,
  status: TransactionStatus,
  { values }: SettingValueMap,
  catalog: CatalogSnapshot | null,
): ResetRisk | null {
  const { queries, callsStatefulCode, mayCommitInternally } = describeRequest(request);
  const { effects, statements, usedStaleCatalog } = request;
  if (effects.length === 0 && !callsStatefulCode && !usedStaleCatalog) return null;
  const known = queries.filter(each => each.statements[0]?.kind !== 'unknown');
  const inCode = findCodeEffects(known, () => getSettingNames(request), 'nothing', catalog);
  const named = bindSettingNames(effects, request)
    .flatMap(effect => (effect.kind === 'set-config' ? [effect.name ?? ANY_SETTING] : []))
    .concat(inCode.settingNames);
  const runsUnreadCode =
    inCode.sideEffects === 'unknown' ||
    inCode.sideEffects === 'permanent' ||
    (callsStatefulCode && statements.some(({ type }) => type === 'do-block')) ||
    known.some(each => (usedStaleCatalog || each.unloggedData.unknownNames.length > 0) && listUserFunctions(each)[0]);
  const select = (names: readonly string[]): ResetRisk['settings'] =>
    [...values].filter(([name]) => names.some(each => each === name || each === ANY_SETTING || each === 'all'));
  const settings = select(
    runsUnreadCode ? [ANY_SETTING] : [...named, ...known.flatMap(each => listSettingsInCode(each, catalog))],
  );
  if (settings.length === 0) return null;
  const isNamed = select(named).length > 0 && mentionsReset(request);
  if (!isNamed && queries.every(each => each.onlySetsConstants)) return null;
  return {
    settings,
    isLikely: isNamed || (inCode.sideEffects === 'unknown' && statements.some(mayRunCode)),
    canBeChecked: status !== 'I' || !mayCommitInternally || !mentions(request, /\b(?:commit|rollback|call)\b/i),
  };
}

/** Leaves out COPY, which no message may follow before its data, and DDL, which may refuse a transaction block. */
const mayRunCode = (statement: Statement): boolean =>
  statement.kind !== 'copy' &&
  (isQueryOrDml(statement) || ['select', 'select-into', 'call', 'do-block'].includes(statement.type));

/**
 * Adds the check to the request's other internal commands. The router has applied each startup value with SET, so
 * another source means a RESET. That is harmless if the default is the same value, as spelled by the server. The first
 * comparisons spare most checks pg_settings, which is slow.
 * @param defaultPath The search path with which the connection has logged in, or null if that is not certain.
 */
export function addResetCheck(
  others: InternalCommands | null,
  risk: ResetRisk | null,
  defaultPath: string | null,
): InternalCommands | null {
  if (!risk?.canBeChecked) return others;
  const columns = risk.settings.map(setting => {
    const [name, startup] = setting.map(quoteAsciiLiteral);
    const knownDefault = setting[0] === 'search_path' && defaultPath !== null ? quoteAsciiLiteral(defaultPath) : 'NULL';
    return `CASE WHEN pg_catalog.current_setting(${name}, true) OPERATOR(pg_catalog.=) ${startup} THEN NULL
      WHEN pg_catalog.current_setting(${name}, true) OPERATOR(pg_catalog.<>) ${knownDefault} THEN NULL
      WHEN NOT EXISTS (SELECT FROM pg_catalog.pg_show_all_settings() AS s
        WHERE pg_catalog.lower(s.name) OPERATOR(pg_catalog.=) ${name} AND s.source OPERATOR(pg_catalog.<>) 'session') THEN NULL
      WHEN pg_catalog.current_setting(${name}) OPERATOR(pg_catalog.<>) pg_catalog.set_config(${name}, ${startup}, true)
      THEN pg_catalog.current_setting('${FAILURE_MARKER}') END`;
  });
  const check = `SELECT ${columns.join(', ')}`;
  return statement => (mayRunCode(statement) ? [check] : (others?.(statement) ?? []));
}

/** Returns true if the error comes from the check. */
export const hasFailedResetCheck = ({ progress }: ClientRequest, { message }: ErrorFields): boolean =>
  progress.internalCommands !== null && message.includes(FAILURE_MARKER);

const MAX_REMEMBERED_LOGINS = 10_000;
/** For each user, the signatures of the startup settings whose clients have failed the check. */
const failedLogins = new WeakMap<PoolUser, Set<string>>();

/** Makes all sessions of the user with these startup settings log in with them. */
export function recordHiddenReset(user: PoolUser, { signature }: SettingValueMap): void {
  const known = failedLogins.get(user);
  failedLogins.set(user, (known && known.size < MAX_REMEMBERED_LOGINS ? known : new Set<string>()).add(signature));
}

export const hasHadHiddenReset = (user: PoolUser, { signature }: SettingValueMap): boolean =>
  failedLogins.get(user)?.has(signature) === true;
