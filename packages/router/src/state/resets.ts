// Makes RESET work on shared connections. RESET must return to the client's startup settings, such as a tenant's search
// path, but a shared connection logged in without them and would return to the server's defaults.
//
// The router therefore sets the startup values again right after a RESET. If a function or DO block may run a RESET,
// which the router cannot intercept, the client instead gets connections that log in with its startup settings. See
// also hidden-resets.ts.

import type { SessionEffect, Statement } from '@understudy/sql';
import type { TransactionStatus } from '@understudy/wire';
import { quoteAsciiLiteral, quoteSettingName, type SettingValueMap } from '../backend/settings-set.ts';
import { type ClientRequest } from '../requests/client-request.ts';
import { describeRequest } from '../requests/description/describe-request.ts';
import { isCommit, isRollbackOrRollbackTo, readsSequenceState } from '../requests/description/statements.ts';
import type { InternalCommands } from '../requests/request-progress.ts';
import { isDoBlock } from '../requests/send-request.ts';
import type { SessionSettings } from './session-settings.ts';

/** The startup settings that were reset, by name, each with the scope of the reset. */
export type StartupSettingResets = ReadonlyMap<string, 'session' | 'transaction'>;

export const NO_RESETS: StartupSettingResets = new Map();

/** RESET ALL does not affect these settings (GUC_NO_RESET_ALL in guc_tables.c). */
const IDENTITY_SETTINGS: ReadonlySet<string> = new Set(['session_authorization', 'role']);

function namesResetBy(effect: SessionEffect, startupSettings: SettingValueMap): readonly string[] {
  const { values } = startupSettings;
  // The session user and the role are restored last, because they determine which other settings may be set.
  const identitySettingNames = (): string[] => [...IDENTITY_SETTINGS].filter(name => values.has(name));
  if (effect.kind === 'discard' && effect.target === 'all')
    return [...namesResetBy({ kind: 'reset-all' }, startupSettings), ...identitySettingNames()];
  if (effect.kind === 'reset-all') return [...values.keys()].filter(name => !IDENTITY_SETTINGS.has(name));
  const isReset = effect.kind === 'reset' || (effect.kind === 'set' && effect.value === null);
  if (isReset && effect.name === 'session_authorization') return identitySettingNames();
  return isReset && values.has(effect.name) ? [effect.name] : [];
}

/** Returns the startup settings that these effects reset and do not set again afterwards. */
export function findStartupSettingResets(
  effects: readonly SessionEffect[],
  startupSettings: SettingValueMap,
): StartupSettingResets {
  if (effects.length === 0 || startupSettings.values.size === 0) return NO_RESETS;
  const resets = new Map<string, 'session' | 'transaction'>();
  for (const effect of effects) {
    if (effect.kind === 'set' || effect.kind === 'set-config') resets.delete(effect.name ?? '');
    const scope = effect.kind === 'set' && effect.scope === 'transaction' ? 'transaction' : 'session';
    for (const name of namesResetBy(effect, startupSettings)) resets.set(name, scope);
  }
  return resets;
}

/**
 * Returns the startup settings that a successful request has reset. Leaves out a reset if a later statement of the
 * request undid it: a rollback or, for a transaction-scoped reset, a commit.
 */
export function findSettingResetsStillInEffect(
  { effects, statements }: ClientRequest,
  startupSettings: SettingValueMap,
): StartupSettingResets {
  const allResets = findStartupSettingResets(effects, startupSettings);
  if (allResets.size === 0) return NO_RESETS;
  const resetsAfterLast = (isBoundary: (statement: Statement) => boolean): StartupSettingResets =>
    findStartupSettingResets(
      statements
        .slice(statements.findLastIndex(isBoundary) + 1)
        .flatMap(statement => (statement.kind === 'session' ? [statement.effect] : [])),
      startupSettings,
    );
  return new Map(
    [...allResets].filter(([name, scope]) =>
      resetsAfterLast(
        statement => isRollbackOrRollbackTo(statement) || (scope === 'transaction' && isCommit(statement)),
      ).has(name),
    ),
  );
}

/**
 * Returns true if the request resets a startup setting and may do further work after that RESET, including work in
 * messages that have not arrived yet.
 */
function mayContinueAfterReset(
  { statements, texts, executedTexts, complete }: ClientRequest,
  startupSettings: SettingValueMap,
): boolean {
  const resetIndex = statements.findIndex(
    statement => statement.kind === 'session' && namesResetBy(statement.effect, startupSettings).length > 0,
  );
  if (resetIndex === -1) return false;
  // Two less obvious cases count as further work. If the request's last SQL text is not its last executed text, a
  // statement may be parsed after the RESET without being executed. A write counts even if it precedes the RESET,
  // because its deferred triggers run at the commit.
  return (
    !complete ||
    texts.at(-1) !== executedTexts.at(-1) ||
    statements.some((statement, i) => statement.kind === 'write' || (i > resetIndex && mayDependOnSettings(statement)))
  );
}

function mayDependOnSettings(statement: Statement): boolean {
  // SET LOCAL returns to the earlier value when the transaction ends.
  if (statement.kind === 'session' && statement.effect.kind === 'set') return statement.effect.scope === 'transaction';
  return (
    statement.kind !== 'session' ||
    ['prepare', 'execute', 'declare-cursor', 'fetch-cursor', 'temporary-object'].includes(statement.effect.kind)
  );
}

/**
 * Returns true if a function or DO block may reset one of the startup settings during the request or its transaction.
 * Ignores `PER_PROCESS_SETTINGS`. `namesResetByFunctions` lists the settings that are reset by any function in the
 * database; the entry `all` stands for every setting.
 *
 * A shared connection does not show whether the role or a custom setting was reset, or set to `none` or ''. With such
 * a startup setting, or if `hasHadHiddenReset`, every request counts, except an autocommit read without any effect on
 * the session.
 */
export function mayResetStartupSettingsIndirectly(
  request: ClientRequest,
  status: TransactionStatus,
  namesResetByFunctions: ReadonlySet<string> | undefined,
  { values, hasRoleOrCustomSetting }: SettingValueMap,
  hasHadHiddenReset: boolean,
): boolean {
  const { statusAfter, callsStatefulCode, mayWrite, sideEffects } = describeRequest(request);
  const isPlain = status === 'I' && statusAfter.I === 'I' && !callsStatefulCode;
  // A switch loses the session's sequence values, so it must precede a write, and must not precede a lastval().
  const { effects, complete } = request;
  const mustSwitchNow = !isPlain || !complete || (effects.length === 0 ? mayWrite : !effects.every(readsSequenceState));
  if ((hasRoleOrCustomSetting || hasHadHiddenReset) && mustSwitchNow) return true;
  if (isPlain) return false;
  const resetsAny =
    namesResetByFunctions?.has('all') === true || (sideEffects === 'unknown' && request.statements.some(mayHideReset));
  if (!resetsAny && !namesResetByFunctions?.size) return false;
  for (const name of values.keys())
    if (!PER_PROCESS_SETTINGS.has(name) && (resetsAny || namesResetByFunctions?.has(name))) return true;
  return false;
}

/** A text that the grammar rejects is left out, because the server nearly always rejects it too. */
const mayHideReset = (statement: Statement): boolean =>
  isDoBlock(statement) ||
  (statement.kind === 'unknown' && statement.type !== 'unparsable' && !statement.resets?.isComplete);

const hasResets = (statement: Statement): boolean =>
  statement.kind === 'unknown' && Boolean(statement.resets?.commands.length);

/** Returns true if the request resets a setting that the session's current role may not be allowed to set again. */
export function mayLackPrivilegeToRestoreSettings(
  { effects }: ClientRequest,
  { startupSettings, current }: Readonly<SessionSettings>,
): boolean {
  if (effects.length === 0 || ![...IDENTITY_SETTINGS].some(name => current.values.has(name))) return false;
  return [...findStartupSettingResets(effects, startupSettings).keys()].some(name => !UNPRIVILEGED_SETTINGS.has(name));
}

/** Common settings that are assumed to need no special privilege to be set again. */
const UNPRIVILEGED_SETTINGS: ReadonlySet<string> = new Set([
  'application_name',
  'client_encoding',
  'datestyle',
  'extra_float_digits',
  'role',
  'search_path',
  'timezone',
]);

/**
 * Settings that typically differ for each application process. The router does not open separate connections for them
 * as a mere precaution, because every process would then get its own pool.
 */
const PER_PROCESS_SETTINGS: ReadonlySet<string> = new Set(['application_name']);

/** Returns true if a startup setting is not one of `PER_PROCESS_SETTINGS`. */
export const hasSharedStartupSetting = ({ values }: SettingValueMap): boolean =>
  [...values.keys()].some(name => !PER_PROCESS_SETTINGS.has(name));

/**
 * Returns a function that takes a statement and, if it is a RESET, returns the SET commands that restore the client's
 * startup settings. The caller uses the function as {@link ClientRequest.progress.internalCommands}. `statusAfter` is
 * the transaction status after the request.
 *
 * Returns null if nothing in the transaction runs after a RESET. In that case the router corrects the settings before
 * the backend's next request.
 */
export function createStartupSettingsRestorer(
  request: ClientRequest,
  statusAfter: TransactionStatus,
  startupSettings: SettingValueMap,
): InternalCommands | null {
  const mayContinue =
    request.effects.length > 0 && (statusAfter !== 'I' || mayContinueAfterReset(request, startupSettings));
  if (!mayContinue && !request.statements.some(hasResets)) return null;
  return statement => {
    if (statement.kind !== 'session') return [];
    const setStatements = [...findStartupSettingResets([statement.effect], startupSettings)].map(([name, scope]) =>
      buildSetStatement(name, startupSettings.values.get(name)!, scope),
    );
    // DISCARD ALL commits by itself. Commit the restored settings too, so that a later rollback does not undo them.
    return statement.effect.kind === 'discard' && setStatements.length > 0
      ? ['BEGIN', ...setStatements, 'COMMIT']
      : setStatements;
  };
}

/** SET takes the elements of these settings as separate values (GUC_LIST_QUOTE). */
const LIST_SETTINGS: ReadonlySet<string> = new Set(['search_path', 'temp_tablespaces']);

/**
 * Builds a SET statement. SELECT set_config() is not used, because a query would take the transaction's snapshot too
 * early.
 */
function buildSetStatement(name: string, value: string, scope: 'session' | 'transaction'): string {
  const elements = LIST_SETTINGS.has(name) ? value.match(/"(?:[^"]|"")*"|[^\s,]+/g)?.map(unquoteIdentifier) : null;
  return `SET ${scope === 'transaction' ? 'LOCAL ' : ''}${quoteSettingName(name)} TO ${(elements ?? [value]).map(quoteAsciiLiteral).join(', ')}`;
}

/** Unquotes an identifier by the rules of SplitIdentifierString in varlena.c. */
function unquoteIdentifier(identifier: string): string {
  return identifier.startsWith('"')
    ? identifier.slice(1, -1).replaceAll('""', '"')
    : identifier.replaceAll(/[A-Z]/g, letter => letter.toLowerCase());
}
