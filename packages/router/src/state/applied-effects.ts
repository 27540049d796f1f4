// Works out which of a request's session effects (such as SET, PREPARE or taking an advisory lock) actually took place
// when one of the request's statements failed, and which of them are known exactly, without a query for the result.

import { type SessionEffect } from '@understudy/sql';
import { type TransactionStatus } from '@understudy/wire';
import { type ClientRequest } from '../requests/client-request.ts';
import { describeRequest } from '../requests/description/describe-request.ts';
import { bindSettingNames } from '../requests/description/statements.ts';
import type { InFlightRequest } from './in-flight-request.ts';
import type { PinCountChange } from './pins.ts';

/** Effects that an error does not roll back, whether they come from an earlier statement or from the failing one. */
const NON_TRANSACTIONAL_EFFECTS: ReadonlySet<SessionEffect['kind']> = new Set<SessionEffect['kind']>([
  'advisory-lock',
  'advisory-unlock',
  'prepare',
  'deallocate',
  'load',
  'random-seed',
  'pin-backend',
  // Reading sequence state, as currval() does, counts too. The client is likely to read that state again, so it keeps
  // the backend that holds the state.
  'read-sequence-state',
]);

/**
 * Returns the effects that the request had on its session, leaving out those that an error prevented or rolled back.
 */
export function getAppliedSessionEffects(entry: InFlightRequest): readonly SessionEffect[] {
  const { statements } = entry.request;
  const effects = bindSettingNames(entry.request.effects, entry.request);
  if (!entry.failed || effects.length === 0) return effects;
  // A request that controls transactions or commits internally may have committed some effects before the error. Assume
  // that all effects were committed. The router later queries the backend for the actual session state.
  if (statements.some(({ kind }) => kind === 'transaction') || describeRequest(entry.request).mayCommitInternally) {
    // Leave out any DISCARD that did not run. If the router treated that DISCARD as applied, the router would forget
    // session state that it cannot rediscover by querying the backend.
    const notExecuted = new Set(
      statements
        .slice(entry.commandCompleteCount)
        .flatMap(statement => (statement.kind === 'session' ? [statement.effect] : [])),
    );
    return effects.filter(effect => effect.kind !== 'discard' || !notExecuted.has(effect));
  }
  if (statements.length === 1 && statements[0]?.kind === 'session') return getCommittedDiscardEffects(entry);
  return [...getCommittedDiscardEffects(entry), ...effects.filter(({ kind }) => NON_TRANSACTIONAL_EFFECTS.has(kind))];
}

/**
 * Returns the effect of a completed DISCARD ALL at the start of the request. DISCARD ALL commits immediately, so a
 * later error does not undo it (PreventInTransactionBlock in xact.c).
 */
export function getCommittedDiscardEffects({
  request,
  hasCompletedStatement,
}: InFlightRequest): readonly SessionEffect[] {
  const [first] = request.statements;
  return hasCompletedStatement &&
    first?.kind === 'session' &&
    first.effect.kind === 'discard' &&
    first.effect.target === 'all'
    ? [first.effect]
    : [];
}

/**
 * Returns the request's effects, except those of statements that the backend certainly did not reach. `statusBefore` is
 * the actual status, whereas that of a pipelined entry is a prediction.
 */
export function getAttemptedSessionEffects(
  { request, failed, bindCompleteCount, commandCompleteCount }: InFlightRequest,
  statusBefore: TransactionStatus,
): readonly SessionEffect[] {
  if (!failed || request.effects.length === 0) return request.effects;
  if (statusBefore === 'E' && commandCompleteCount === 0) return [];
  if (request.kind === 'extended')
    return request.executedTexts
      .slice(0, Math.max(bindCompleteCount, commandCompleteCount))
      .flatMap(text => text.parsed.effects);
  // Include the failing statement's effects, because a query (or a cursor's query) may have called set_config() before
  // it failed. A failed SET or similar command has no effect.
  const failing = request.statements[commandCompleteCount];
  const notExecuted = failing?.kind === 'session' ? failing.effect : null;
  return request.executedTexts
    .flatMap(text => text.parsed.effectsByStatement.slice(0, commandCompleteCount + 1).flat())
    .filter(effect => effect !== notExecuted);
}

/** A boolean result in text or in binary format. */
const isTrue = (result: string | null): boolean => result === 't' || result === '\x01';

/** Returns how the request has changed the number of the session's locks or held cursors, or null if unknown. */
export function findPinCountChange({
  request,
  failed,
  statusBefore,
  callResult,
}: InFlightRequest): PinCountChange | null {
  const effect = failed ? null : describeRequest(request).soleEffect;
  if (effect === null) return null;
  // A function that waits for its lock returns void.
  if (effect.kind === 'advisory-lock' && effect.scope === 'session' && callResult !== undefined)
    return { pin: 'advisory locks', change: Number(callResult === '' || isTrue(callResult)) };
  if (effect.kind === 'advisory-unlock' && !effect.all && callResult !== undefined)
    return { pin: 'advisory locks', change: -Number(isTrue(callResult)) };
  // Outside a transaction, no rollback can follow, and every cursor is a held one.
  if (statusBefore !== 'I') return null;
  if (effect.kind === 'declare-cursor' && effect.withHold) return { pin: 'cursors with hold', change: 1 };
  return effect.kind === 'close-cursor' && effect.name !== null ? { pin: 'cursors with hold', change: -1 } : null;
}

/** Returns the name if the request only sets or resets one custom setting for the session, and null otherwise. */
export function getSoleCustomSettingName(request: ClientRequest): string | null {
  const effect = describeRequest(request).soleEffect;
  const isSet = (effect?.kind === 'set' || effect?.kind === 'set-config') && effect.scope === 'session';
  return (isSet || effect?.kind === 'reset') && effect.name?.includes('.') ? effect.name : null;
}

/** These values mean the same in every encoding, and with any value of `standard_conforming_strings`. */
const PLAIN_TEXT = /^[ -[\]-~]+$/;

/**
 * Returns the value to which a successful request with a {@link getSoleCustomSettingName} has set that setting: null
 * after RESET, and undefined if only the server knows. PostgreSQL keeps such a value as it was written, because no
 * extension may define a setting that quotes its elements (init_custom_variable in src/backend/utils/misc/guc.c).
 */
export function findCustomSettingValue({ request, callResult }: InFlightRequest): string | null | undefined {
  const { kind } = request.effects[0]!;
  if (kind === 'reset') return null;
  const quoted = kind === 'set' ? request.texts[0]!.binding?.data[0] : undefined;
  const value = quoted?.slice(1, -1).replaceAll("''", "'") ?? callResult ?? '';
  return PLAIN_TEXT.test(value) ? value : undefined;
}
