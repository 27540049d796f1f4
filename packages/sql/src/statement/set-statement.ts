// Classifies SET and RESET statements, and parses setting names, booleans and transaction modes the way PostgreSQL
// does.

import { getConstantText, getListField, getOptions, getTextField, unwrapNode } from '../syntax/parse-tree.ts';
import type { ParseNode } from '../syntax/parser.ts';
import { describeStatement } from './facts.ts';
import type { IsolationLevel, SessionEffect, SettingScope, Statement, TransactionModes } from './parsed-query.ts';
import { toReason } from './reasons.ts';
import { parseRouterReset, parseRouterSet, parseRouterSetFromCurrent } from './router-commands.ts';

export const UNSPECIFIED_TRANSACTION_MODES: TransactionModes = { isolation: null, readOnly: null, deferrable: null };

const ISOLATION_LEVELS: readonly string[] = [
  'read uncommitted',
  'read committed',
  'repeatable read',
  'serializable',
] satisfies IsolationLevel[];

/** The prefix of the router's settings. */
export const ROUTER_SETTING_PREFIX = 'understudy.';

/**
 * Parses the mode list of BEGIN, SET TRANSACTION and similar statements. If a mode is repeated, the last value wins, as
 * in PostgreSQL.
 */
export function parseTransactionModes(options: readonly unknown[]): TransactionModes {
  let modes = UNSPECIFIED_TRANSACTION_MODES;
  for (const [name, value] of getOptions(options)) modes = withMode(modes, name, getConstantText(value) ?? '');
  return modes;
}

function withMode(modes: TransactionModes, name: string, value: string): TransactionModes {
  switch (name) {
    case 'transaction_isolation':
      return { ...modes, isolation: parseIsolationLevel(value) };
    case 'transaction_read_only':
      return { ...modes, readOnly: parseBooleanSetting(value) };
    case 'transaction_deferrable':
      return { ...modes, deferrable: parseBooleanSetting(value) };
    default:
      return modes;
  }
}

/** Returns true for the settings that hold the modes of the current transaction, or the defaults for later ones. */
export const isTransactionModeSetting = (name: string): boolean =>
  /^(?:default_)?transaction_(?:isolation|read_only|deferrable)$/.test(name);

function parseIsolationLevel(value: string): IsolationLevel | null {
  const lowercase = value.toLowerCase();
  return ISOLATION_LEVELS.includes(lowercase) ? (lowercase as IsolationLevel) : null;
}

/**
 * Parses a boolean like PostgreSQL (bool.c): any unambiguous prefix of true, false, yes, no, on or off, or 1 or 0.
 * Returns null for anything else.
 */
export function parseBooleanSetting(value: string): boolean | null {
  const lowercase = value.trim().toLowerCase();
  if (lowercase === '') return null;
  if (lowercase === '1' || lowercase === 'on' || 'true'.startsWith(lowercase) || 'yes'.startsWith(lowercase))
    return true;
  if (
    lowercase === '0' ||
    lowercase === 'of' ||
    lowercase === 'off' ||
    'false'.startsWith(lowercase) ||
    'no'.startsWith(lowercase)
  )
    return false;
  return null;
}

/** Maps obsolete setting names to their current names. Mirrors map_old_guc_names in guc.c. */
const RENAMED_SETTINGS: ReadonlyMap<string, string> = new Map([
  ['sort_mem', 'work_mem'],
  ['vacuum_mem', 'maintenance_work_mem'],
]);

/** Returns the canonical name of a setting. As in guc_name_compare, only ASCII letters are lowercased. */
export function normalizeSettingName(rawName: string): string {
  const name = rawName.replaceAll(/[A-Z]+/g, letters => letters.toLowerCase());
  return RENAMED_SETTINGS.get(name) ?? name;
}

/** Classifies any form of SET or RESET. */
export function classifySetStatement(statement: ParseNode): Statement {
  const name = normalizeSettingName(getTextField(statement, 'name'));
  const scope = statement['is_local'] === true ? 'transaction' : 'session';
  const kind = getTextField(statement, 'kind');
  if (name.startsWith(ROUTER_SETTING_PREFIX)) {
    const variable = name.slice(ROUTER_SETTING_PREFIX.length);
    const command =
      kind === 'VAR_SET_CURRENT'
        ? parseRouterSetFromCurrent(variable, scope)
        : kind === 'VAR_SET_VALUE'
          ? parseRouterSet(variable, getSetValues(statement), scope)
          : parseRouterReset(variable, scope);
    return { kind: 'router', ...describeStatement('router', [toReason('router-command', name)]), command };
  }
  const effect = getSetEffect(kind, name, scope, statement);
  return { kind: 'session', ...describeStatement('session', [toReason('session-state', name)]), effect };
}

function getSetEffect(kind: string, name: string, scope: SettingScope, statement: ParseNode): SessionEffect {
  switch (kind) {
    case 'VAR_RESET_ALL':
      return { kind: 'reset-all' };
    case 'VAR_RESET':
      return { kind: 'reset', name };
    case 'VAR_SET_MULTI':
      return getMultiSetEffect(name, getListField(statement, 'args'));
    case 'VAR_SET_DEFAULT':
      return { kind: 'set', name, value: null, scope };
    default: {
      // The random seed is not an ordinary setting: the router cannot restore the seed on another connection, and the
      // seed outlasts the transaction.
      if (name === 'seed') return { kind: 'random-seed' };
      const modes = withMode(UNSPECIFIED_TRANSACTION_MODES, name, getSetValues(statement).join(' '));
      if (modes !== UNSPECIFIED_TRANSACTION_MODES) return { kind: 'set-transaction', modes };
      return { kind: 'set', name, value: getSetValues(statement).map(quoteLiteral).join(', '), scope };
    }
  }
}

/**
 * Returns the effect of SET TRANSACTION, SET TRANSACTION SNAPSHOT or SET SESSION CHARACTERISTICS, which the parser all
 * reports as VAR_SET_MULTI.
 */
function getMultiSetEffect(name: string, args: readonly unknown[]): SessionEffect {
  if (name === 'transaction snapshot') return { kind: 'import-snapshot' };
  const modes = parseTransactionModes(args);
  return name === 'transaction' ? { kind: 'set-transaction', modes } : { kind: 'set-characteristics', modes };
}

/**
 * Returns the values of a SET as written. The interval in `SET TIME ZONE INTERVAL '…'` is converted to the text form
 * that the timezone setting accepts.
 */
function getSetValues(statement: ParseNode): string[] {
  return getListField(statement, 'args').map(argument => {
    const node = unwrapNode(argument);
    if (node?.type === 'TypeCast') return `interval ${quoteLiteral(getConstantText(node.fields['arg']) ?? '')}`;
    return getConstantText(argument) ?? '';
  });
}

function quoteLiteral(text: string): string {
  return `'${text.replaceAll("'", "''")}'`;
}
