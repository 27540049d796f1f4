import type { SessionEffect, Statement } from '@understudy/core/sql';
import type { TransactionStatus } from '@understudy/wire';
import { literal, settingIdentifier, type SettingsSet } from '../servers/settings-set.ts';
import { type ClientUnit, commits, leftovers, statusAfter } from '../units/client-unit.ts';
import { doneBy, undoes } from './done.ts';
import type { Flight } from './flight.ts';
import type { SessionSettings } from './settings.ts';

/*
 * RESET goes back to the settings that a client came with, such as a tenant's search path. A connection that is shared was logged in without them, and would go back to
 * the server's defaults. So they are set again right behind a RESET; where code may hide one, the client gets connections that are logged in as it is itself.
 */

/** By name: settings of the client's login that are in force again, and for how long. */
export type Resets = ReadonlyMap<string, 'session' | 'transaction'>;

const NONE: Resets = new Map();

/** RESET ALL leaves them alone (GUC_NO_RESET_ALL in guc_tables.c). */
const IDENTITY: ReadonlySet<string> = new Set(['session_authorization', 'role']);

function namesResetBy(effect: SessionEffect, base: SettingsSet): readonly string[] {
  const { values } = base;
  // Last: the role decides what may be set.
  const identity = (): string[] => [...IDENTITY].filter(name => values.has(name));
  if (effect.kind === 'discard' && effect.target === 'all') return [...namesResetBy({ kind: 'reset-all' }, base), ...identity()];
  if (effect.kind === 'reset-all') return [...values.keys()].filter(name => !IDENTITY.has(name));
  const isReset = effect.kind === 'reset' || (effect.kind === 'set' && effect.value === null);
  if (isReset && effect.name === 'session_authorization') return identity();
  return isReset && values.has(effect.name) ? [effect.name] : [];
}

/** Those of `base` that are reset once all these effects have happened. */
export function resetsOf(effects: readonly SessionEffect[], base: SettingsSet): Resets {
  if (effects.length === 0 || base.values.size === 0) return NONE;
  const resets = new Map<string, 'session' | 'transaction'>();
  for (const effect of effects) {
    if (effect.kind === 'set' || effect.kind === 'set-config') resets.delete(effect.name ?? '');
    const scope = effect.kind === 'set' && effect.scope === 'transaction' ? 'transaction' : 'session';
    for (const name of namesResetBy(effect, base)) resets.set(name, scope);
  }
  return resets;
}

/** Those of a unit that has gone well, as far as no end of a transaction or savepoint in it has taken them back. */
export function lastingResets({ effects, statements }: ClientUnit, base: SettingsSet): Resets {
  const all = resetsOf(effects, base);
  if (all.size === 0) return NONE;
  const since = (end: (statement: Statement) => boolean): Resets =>
    resetsOf(
      statements.slice(statements.findLastIndex(end) + 1).flatMap(each => (each.kind === 'session' ? [each.effect] : [])),
      base,
    );
  return new Map([...all].filter(([name, scope]) => since(each => undoes(each) || (scope === 'transaction' && commits(each))).has(name)));
}

/** Whether something of the unit itself runs behind such a RESET, or may yet come. */
function goesOnBehindReset({ statements, texts, runs, complete }: ClientUnit, base: SettingsSet): boolean {
  const at = statements.findIndex(each => each.kind === 'session' && namesResetBy(each.effect, base).length > 0);
  if (at === -1) return false;
  // Texts may be parsed behind it, and deferred triggers run last.
  return !complete || texts.at(-1) !== runs.at(-1) || statements.some((each, i) => each.kind === 'write' || (i > at && usesSettings(each)));
}

function usesSettings(statement: Statement): boolean {
  return (
    statement.kind !== 'session' ||
    ['prepare', 'execute', 'declare-cursor', 'fetch-cursor', 'temporary-object'].includes(statement.effect.kind)
  );
}

/** Whether code may reset a setting of `base` while the unit, or its transaction, runs. `byCode`: what the database's own code resets. */
export function codeMayReset(
  unit: ClientUnit,
  status: TransactionStatus,
  byCode: ReadonlySet<string> | undefined,
  { values }: SettingsSet,
): boolean {
  const resetsAny = byCode?.has('all') === true || (unit.statements.some(isBlock) && leftovers(unit) === 'unknown');
  if (!resetsAny && !byCode?.size) return false;
  if (status === 'I' && statusAfter(unit, status) === 'I' && unit.texts.every(text => text.unit.leaves === 'nothing')) return false;
  for (const name of values.keys()) if (!OF_EVERY_CLIENT.has(name) && (resetsAny || byCode?.has(name))) return true;
  return false;
}

/** Those of `base` that an answered unit may have left at the server's default. `byCode`: as above. */
export function lapsedBy(flight: Flight, byCode: ReadonlySet<string> | undefined, base: SettingsSet): readonly string[] {
  const { unit } = flight;
  const leaves = leftovers(unit);
  const done = doneBy(flight);
  const resets = unit.inserts === null ? resetsOf(done, base) : NONE;
  const resetsAny = leaves === 'unknown' || byCode?.has('all') === true;
  // The effects of a block name only settings of an application's own.
  const mayBeByText = (name: string): boolean =>
    (IDENTITY.has(name) && leaves !== 'nothing' && unit.statements.some(isBlock)) ||
    done.some(effect => effect.kind === 'set-config' && effect.name === name && effect.resets === true);
  const mayBeByCode = (name: string): boolean => leaves !== 'nothing' && (resetsAny || byCode?.has(name) === true);
  return [...base.values.keys()].filter(name => resets.get(name) === 'session' || mayBeByText(name) || mayBeByCode(name));
}

/** Whether the unit resets what the session's role may not be allowed to set again. */
export function mayLackRights({ effects }: ClientUnit, { base, current }: SessionSettings): boolean {
  if (effects.length === 0 || ![...IDENTITY].some(name => current.values.has(name))) return false;
  return [...resetsOf(effects, base).keys()].some(name => !ANYBODYS.has(name));
}

const ANYBODYS: ReadonlySet<string> = new Set([
  'application_name',
  'client_encoding',
  'datestyle',
  'extra_float_digits',
  'role',
  'search_path',
  'timezone',
]);

const isBlock = ({ reason }: Statement): boolean => reason.code === 'do-block';

/** Not worth pools of their own: there would be one for each process of an application. */
const OF_EVERY_CLIENT: ReadonlySet<string> = new Set(['application_name']);

/**
 * For {@link ClientUnit.inserts}. `after`: the status that the unit leaves. Where the RESET is the last thing in its transaction nothing is needed: the server is asked what has become
 * of the settings before it gets anything else.
 */
export function restoring(unit: ClientUnit, after: TransactionStatus, base: SettingsSet): ClientUnit['inserts'] {
  if (unit.effects.length === 0 || (after === 'I' && !goesOnBehindReset(unit, base))) return null;
  return statement => {
    if (statement.kind !== 'session') return [];
    const sets = [...resetsOf([statement.effect], base)].map(([name, scope]) => setStatement(name, base.values.get(name)!, scope));
    // DISCARD ALL commits by itself: no later rollback may take these back.
    return statement.effect.kind === 'discard' && sets.length > 0 ? ['BEGIN', ...sets, 'COMMIT'] : sets;
  };
}

/** SET takes the elements of these one by one (GUC_LIST_QUOTE). */
const LISTS: ReadonlySet<string> = new Set(['search_path', 'temp_tablespaces']);

/** Not set_config(): a query would take the snapshot of the client's transaction before its time. */
function setStatement(name: string, value: string, scope: 'session' | 'transaction'): string {
  const elements = LISTS.has(name) ? value.match(/"(?:[^"]|"")*"|[^\s,]+/g)?.map(unquoted) : null;
  return `SET ${scope === 'transaction' ? 'LOCAL ' : ''}${settingIdentifier(name)} TO ${(elements ?? [value]).map(literal).join(', ')}`;
}

/** As SplitIdentifierString in varlena.c. */
function unquoted(word: string): string {
  return word.startsWith('"') ? word.slice(1, -1).replaceAll('""', '"') : word.replaceAll(/[A-Z]/g, letter => letter.toLowerCase());
}
