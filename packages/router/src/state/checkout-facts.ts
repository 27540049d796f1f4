// Describes a session and a request in the terms of `decideCheckout`.

import type { CheckoutRequest, CheckoutSession, SessionIdentity } from '@understudy/core/routing';
import type { SessionEffect, Statement, StatementCacheEntry } from '@understudy/core/sql';
import {
  type ClientRequest,
  getSideEffectsOfCalledCode,
  mayWrite,
  mayWriteDespiteClassification,
} from '../requests/client-request.ts';
import { isPlainEndRequest, isSetupRequest } from '../requests/leading-requests.ts';
import { changesNameResolution, hasSideEffects } from '../requests/send-request.ts';
import { pinsSessionToBackend } from './pins.ts';
import type { SessionState } from './session-state.ts';

const NO_NAMES: readonly string[] = [];

const isCustom = (name: string | null): name is string => name !== null && name.includes('.');

/** Returns the custom setting names (such as `app.tenant`) that these effects define. */
export function customSettingNamesDefinedBy(effects: readonly SessionEffect[]): readonly string[] {
  if (effects.length === 0) return NO_NAMES;
  return effects.flatMap(effect => {
    const hasSettingName = effect.kind === 'set' || effect.kind === 'reset' || effect.kind === 'set-config';
    return hasSettingName && isCustom(effect.name) ? [effect.name] : NO_NAMES;
  });
}

export function describeSessionForCheckout(state: SessionState, identity: SessionIdentity): CheckoutSession {
  const { settings, customSettingNames, pins, status, hasBackendTransaction } = state;
  return {
    identity,
    settings: settings.current,
    customSettingNames,
    isPinned: pins.isPinned,
    status,
    hasBackendTransaction,
    canRestartTransaction: canRestartTransaction(state),
  };
}

export function describeRequestForCheckout(
  request: ClientRequest,
  state: SessionState,
  allowsEarlierStatement: boolean,
): CheckoutRequest {
  const { pins } = state;
  const { texts, statements, effects } = request;
  const sideEffects = getSideEffectsOfCalledCode(request);
  return {
    runsQueries: statements.some(isQuery),
    mayWrite: mayWrite(request) || mayWriteDespiteClassification(request),
    isComplete: request.complete,
    runsUnknownSql: sideEffects === 'state' || sideEffects === 'unknown',
    readsSequenceState: effects.some(readsSequenceState),
    readsSettings: texts.some(readsSettings),
    keepsConnection: effects.some(pinsSessionToBackend) || statements.some(isTransactionControl),
    mayChangeSearchPath: effects.some(changesNameResolution) || texts.some(hasSideEffects),
    setsSearchPath: effects.some(changesNameResolution),
    usesAmbiguousDeclarations: texts.some(({ parsed }) => parsed.usesAmbiguousDeclarations),
    createsFirstTemporaryObject:
      effects.some(({ kind }) => kind === 'temporary-object') && !pins.has('temporary objects'),
    definedSettingNames: customSettingNamesDefinedBy(effects),
    isSetup: !mayReplayReadSettings(state) && (isPlainEndRequest(request) || isRepeatableSetup(request, state)),
    allowsEarlierStatement,
  };
}

/** Above READ COMMITTED, a restart would replace the snapshot that the first query has taken. */
const canRestartTransaction = (state: SessionState): boolean =>
  state.transaction?.hasOnlySetup === true && (!state.transaction.hasRunQuery || state.isTransactionReadCommitted);

const mayReplayReadSettings = ({ needsReplay, transaction }: SessionState): boolean =>
  needsReplay &&
  (!transaction?.hasOnlySetup || transaction.recordedRequests.some(({ request }) => request.texts.some(readsSettings)));

/** Savepoints are left out, because with one a transaction can survive an error that prevents its restart. */
function isRepeatableSetup(request: ClientRequest, state: SessionState): boolean {
  const { statements, bytes } = request;
  if (!isSetupRequest(request) || statements.some(isTransactionControl)) return false;
  if (state.transaction === null) return state.status === 'I';
  const takesSnapshot = request.texts.some(({ parsed }) => parsed.statements.some(isQuery));
  return (
    canRestartTransaction(state) &&
    state.transaction.hasRoomForSetup(bytes) &&
    (!takesSnapshot || state.isTransactionReadCommitted)
  );
}

const isTransactionControl = ({ kind }: Statement): boolean => kind === 'transaction';
const isQuery = ({ kind }: Statement): boolean => kind !== 'session' && kind !== 'transaction';
/** Returns true for the effect of currval() and lastval(). */
export const readsSequenceState = ({ kind }: SessionEffect): boolean => kind === 'read-sequence-state';

export const readsBackendPid = ({ parsed }: StatementCacheEntry): boolean =>
  parsed.functions.some(({ name }) => name === 'pg_backend_pid');

/** Returns true if the text itself reads a setting that may be a custom one. */
function readsSettings({ parsed }: StatementCacheEntry): boolean {
  for (const { name } of parsed.functions) if (name === 'current_setting') return true;
  for (const { reason } of parsed.statements)
    if (reason.code === 'do-block' || (reason.code === 'show' && isCustom(reason.detail))) return true;
  return false;
}
