// Classifies SET and RESET statements, and parses setting names, booleans and transaction modes the way PostgreSQL does.

import type { ParseNode } from './parser.ts';
import { routerReset, routerSet } from './router-commands.ts';
import type { IsolationLevel, SessionEffect, SettingScope, Statement, TransactionModes } from './statement.ts';
import { constantText, isRecord, listField, recordField, tagged, textField } from './tree.ts';

export const NO_MODES: TransactionModes = { isolation: null, readOnly: null, deferrable: null };

const ISOLATION_LEVELS: readonly string[] = [
  'read uncommitted',
  'read committed',
  'repeatable read',
  'serializable',
] satisfies IsolationLevel[];

/** The prefix of the router's settings. */
export const ROUTER_PREFIX = 'understudy.';

/** Parses the mode list of BEGIN, SET TRANSACTION and similar statements. If a mode is repeated, the last value wins, as in PostgreSQL. */
export function transactionModes(options: readonly unknown[]): TransactionModes {
  let modes = NO_MODES;
  for (const option of options) {
    const element = isRecord(option) ? recordField(option, 'DefElem') : null;
    if (element) modes = withMode(modes, textField(element, 'defname'), constantText(element['arg']) ?? '');
  }
  return modes;
}

function withMode(modes: TransactionModes, name: string, value: string): TransactionModes {
  switch (name) {
    case 'transaction_isolation':
      return { ...modes, isolation: isolationLevel(value) };
    case 'transaction_read_only':
      return { ...modes, readOnly: booleanSetting(value) };
    case 'transaction_deferrable':
      return { ...modes, deferrable: booleanSetting(value) };
    default:
      return modes;
  }
}

function isolationLevel(value: string): IsolationLevel | null {
  const folded = value.toLowerCase();
  return ISOLATION_LEVELS.includes(folded) ? (folded as IsolationLevel) : null;
}

/** Parses a boolean like PostgreSQL (bool.c): any unambiguous prefix of true, false, yes, no, on or off, or 1 or 0. Returns null for anything else. */
export function booleanSetting(value: string): boolean | null {
  const folded = value.trim().toLowerCase();
  if (folded === '') return null;
  if (folded === '1' || folded === 'on' || 'true'.startsWith(folded) || 'yes'.startsWith(folded)) return true;
  if (folded === '0' || folded === 'of' || folded === 'off' || 'false'.startsWith(folded) || 'no'.startsWith(folded)) return false;
  return null;
}

/** Mirrors map_old_guc_names in guc.c. */
const OLD_NAMES: ReadonlyMap<string, string> = new Map([
  ['sort_mem', 'work_mem'],
  ['vacuum_mem', 'maintenance_work_mem'],
]);

/** Returns the canonical name of a setting. Like guc_name_compare, it lowercases only ASCII letters. */
export function settingName(written: string): string {
  const name = written.replaceAll(/[A-Z]+/g, letters => letters.toLowerCase());
  return OLD_NAMES.get(name) ?? name;
}

/** Classifies any form of SET or RESET. */
export function classifySet(statement: ParseNode): Statement {
  const name = settingName(textField(statement, 'name'));
  const scope = statement['is_local'] === true ? 'transaction' : 'session';
  const kind = textField(statement, 'kind');
  if (name.startsWith(ROUTER_PREFIX)) {
    const variable = name.slice(ROUTER_PREFIX.length);
    const reason = { code: 'router-command', detail: name } as const;
    const resets = kind !== 'VAR_SET_VALUE';
    const command = resets ? routerReset(variable, scope) : routerSet(variable, settingWords(statement), scope);
    return { kind: 'router', reason, command };
  }
  return { kind: 'session', reason: { code: 'session-state', detail: name }, effect: setEffect(kind, name, scope, statement) };
}

function setEffect(kind: string, name: string, scope: SettingScope, statement: ParseNode): SessionEffect {
  switch (kind) {
    case 'VAR_RESET_ALL':
      return { kind: 'reset-all' };
    case 'VAR_RESET':
      return { kind: 'reset', name };
    case 'VAR_SET_MULTI':
      return setMulti(name, listField(statement, 'args'));
    case 'VAR_SET_DEFAULT':
      return { kind: 'set', name, value: null, scope };
    default: {
      // The seed is not a setting that could be restored on another connection, and it outlasts the transaction.
      if (name === 'seed') return { kind: 'random-seed' };
      const modes = withMode(NO_MODES, name, settingWords(statement).join(' '));
      if (modes !== NO_MODES) return { kind: 'set-transaction', modes };
      return { kind: 'set', name, value: settingWords(statement).map(quoted).join(', '), scope };
    }
  }
}

function setMulti(name: string, args: readonly unknown[]): SessionEffect {
  if (name === 'transaction snapshot') return { kind: 'import-snapshot' };
  const modes = transactionModes(args);
  return name === 'transaction' ? { kind: 'set-transaction', modes } : { kind: 'set-characteristics', modes };
}

/** Returns the values of a SET as written. `SET TIME ZONE INTERVAL '…'` gives the text form that the timezone setting accepts. */
function settingWords(statement: ParseNode): string[] {
  return listField(statement, 'args').map(argument => {
    const node = tagged(argument);
    if (node?.type === 'TypeCast') return `interval ${quoted(constantText(node.fields['arg']) ?? '')}`;
    return constantText(argument) ?? '';
  });
}

function quoted(text: string): string {
  return `'${text.replaceAll("'", "''")}'`;
}
