// Predicates on single statements and their effects on the session.

import { type BackendPinReason } from '@understudy/core/continuity';
import { type SessionEffect, type Statement } from '@understudy/sql';
import { affectsNameResolution } from '../../backend/settings-set.ts';
import { type ClientRequest, getSettingNames } from '../client-request.ts';

/** Returns true for COMMIT, with or without AND CHAIN. */
export const isCommit = (statement: Statement): boolean =>
  statement.kind === 'transaction' && statement.control.kind === 'commit';

/** Returns true for ROLLBACK and ROLLBACK TO SAVEPOINT. */
export const isRollbackOrRollbackTo = (statement: Statement): boolean =>
  statement.kind === 'transaction' && ['rollback', 'rollback-to'].includes(statement.control.kind);

export const isQueryOrDml = ({ kind, facts }: Statement): boolean =>
  kind === 'read' || (kind === 'write' && facts.has('modifies-rows'));

/** Returns true for commands such as VACUUM, ANALYZE and REINDEX, which leave the rows of users' tables as they are. */
export const isOnlyMaintenance = ({ type, facts }: Statement): boolean =>
  type === 'maintenance' && !facts.has('modifies-rows');

/** Returns false for COMMIT, and for the commands that may commit by themselves, such as CALL, VACUUM and some DDL. */
export const commitsOnlyAtSync = (statement: Statement): boolean =>
  statement.kind === 'transaction'
    ? ['begin', 'savepoint', 'release', 'rollback-to'].includes(statement.control.kind)
    : statement.kind === 'session'
      ? statement.effect.kind === 'set' || statement.effect.kind === 'reset'
      : isQueryOrDml(statement) || ['select', 'notify', 'lock-table', 'show'].includes(statement.type);

/** Returns true for the effect of currval() and lastval(). */
export const readsSequenceState = ({ kind }: SessionEffect): boolean => kind === 'read-sequence-state';

/** Returns true if the effect may set or reset a setting whose name matches. */
export const mayChangeSetting = (effect: SessionEffect, matches: (name: string) => boolean): boolean =>
  effect.kind === 'reset-all' ||
  ((effect.kind === 'set' || effect.kind === 'reset' || effect.kind === 'set-config') &&
    (effect.name === null || matches(effect.name)));

/** Returns true if names in SQL may resolve to other objects after this effect. */
export const changesNameResolution = (effect: SessionEffect): boolean =>
  mayChangeSetting(effect, affectsNameResolution);

/** Returns the custom setting names (such as `app.tenant`) that these effects define. */
export const customSettingNamesDefinedBy = (effects: readonly SessionEffect[]): readonly string[] =>
  effects.flatMap(effect => {
    const hasSettingName = effect.kind === 'set' || effect.kind === 'reset' || effect.kind === 'set-config';
    return hasSettingName && effect.name?.includes('.') ? [effect.name] : [];
  });

/** Returns true if the effect pins the session to its connection. */
export const pinsSessionToBackend = (effect: SessionEffect): boolean =>
  effect.kind === 'listen' || pinCreatedBy(effect) !== null;

export function pinCreatedBy(effect: SessionEffect): BackendPinReason | null {
  switch (effect.kind) {
    case 'temporary-object':
      return 'temporary objects';
    case 'advisory-lock':
      return effect.scope === 'session' ? 'advisory locks' : null;
    case 'prepare':
      return 'statements prepared with SQL';
    case 'declare-cursor':
      return effect.withHold ? 'cursors with hold' : null;
    case 'random-seed':
      return 'a random seed';
    case 'load':
      return 'loaded libraries';
    case 'pin-backend':
      return 'what ends with its connection';
    default:
      return null;
  }
}

/** Returns the pin that follows if these statements have had side effects of the level `unknown`. */
export function pinForUnknownEffects(statements: readonly Statement[]): BackendPinReason {
  const unparsed = statements.find(({ kind }) => kind === 'unknown');
  if (unparsed === undefined) return 'settings that cannot be known';
  return unparsed.type === 'too-long'
    ? 'effects of SQL that is too long to analyze'
    : 'effects of SQL that the router cannot parse';
}

export const hasNameParameter = (effect: SessionEffect): boolean =>
  effect.kind === 'set-config' && effect.nameParameter !== undefined;

/** Returns the effects with the names that the request's Binds give to `set_config($1, …)`. */
export function bindSettingNames(effects: readonly SessionEffect[], request: ClientRequest): readonly SessionEffect[] {
  if (!effects.some(hasNameParameter)) return effects;
  // A batch repeats an effect for each execution, and each effect gets the names of all executions.
  const lastIndexes = new Map(effects.map((effect, i) => [effect, i]));
  return effects.flatMap((effect, i): SessionEffect | SessionEffect[] => {
    if (effect.kind !== 'set-config' || effect.nameParameter === undefined) return effect;
    if (lastIndexes.get(effect) !== i) return [];
    const names = getSettingNames(request).get(effect.nameParameter);
    return names === null ? effect : [...names].map(name => ({ kind: effect.kind, name, scope: effect.scope }));
  });
}
