// Computes the description of a request. Whatever is read here from the messages must be part of the request's form in
// describe-request.ts.

import { routeReason } from '@understudy/core/routing';
import {
  COMMIT_SETTINGS,
  findSetupServer,
  getModesIfOnlySetTransaction,
  getSoleTransactionControl,
  isEndOfTransaction,
  isPlainRead,
  isReplicaSafeInTransaction,
  mayChangeSearchPath,
  type ParsedQuery,
  predictStatusAfterStatements,
  type SideEffectLevel,
  type Statement,
  statementsMayWrite,
  takesSnapshot,
} from '@understudy/sql';
import { FrontendMessageType } from '@understudy/wire';
import { BATCH_THRESHOLD, type ClientMessage, type ClientRequest, listMessageTypes } from '../client-request.ts';
import { isLargeObjectCall } from '../large-objects.ts';
import {
  beginsByEndingUnnamedPortal,
  bindsUnnamedPortal,
  describeOpenPortals,
  getPortalName,
  getRowLimit,
  mayFetchFromPortalLater,
  usesOnlyNewPortals,
} from '../portals.ts';
import { type RequestDescription } from './request-description.ts';
import {
  bindSettingNames,
  changesNameResolution,
  customSettingNamesDefinedBy,
  isCommit,
  isQueryOrDml,
  isRollbackOrRollbackTo,
  mayChangeSetting,
  pinsSessionToBackend,
  readsSequenceState,
} from './statements.ts';
import { mayUseTransactionTime } from './transaction-time.ts';

const MAX_STATELESS_MESSAGES = 8;

/** Returns a new description. Other files call `describeRequest`, which reuses descriptions. */
export function analyzeRequest(request: ClientRequest): RequestDescription {
  const { kind, complete, runsUnknownSql, usedStaleCatalog, destination, texts, messages, statements, effects } =
    request;
  const boundEffects = bindSettingNames(request.effects, request);
  const queries = texts.map(({ parsed }) => parsed.template ?? parsed);
  const referenced = queries.flatMap(each => each.statements);
  const hasOnly = (matches: (statement: Statement) => boolean): boolean =>
    complete && queries.length > 0 && referenced.every(matches);
  const isFullyKnown = complete && !runsUnknownSql;
  // A long request that is running is described again for each new message, so the worst is assumed of its messages.
  const isStreaming = !complete && request.progress.sentMessageCount > BATCH_THRESHOLD;
  const openPortals = isStreaming ? 'other' : describeOpenPortals(request);
  const isSelfContained = isFullyKnown && openPortals === 'none';
  const usesTime = isStreaming || mayUseTransactionTime(request);
  const hasOnlyPlainReads = isFullyKnown && !usesTime && queries.every(isPlainRead);
  const isSetup =
    isFullyKnown &&
    !usesTime &&
    queries.every(each => each.isTransactionSetup) &&
    ['none', 'unnamed'].includes(openPortals);
  const isReadWithoutEffects = destination === 'replica' && effects.length === 0;
  const sideEffects = getSideEffectsOfCalledCode(request, queries);
  const callsStatefulCode = queries.some(each => each.sideEffects !== 'nothing');
  const [first] = statements;
  const runsOnce = first?.kind === 'session' ? openPortals === 'none' : queries[0]?.isBareCall === true;
  const isSole = isFullyKnown && queries.length === 1 && statements.length === 1 && effects.length === 1;
  const soleEffect =
    isSole && runsOnce && !callsStatefulCode ? (texts[0]!.parsed.template?.effects[0] ?? boundEffects[0]!) : null;
  const onlyUsesSessionLock =
    soleEffect?.kind === 'advisory-unlock' || (soleEffect?.kind === 'advisory-lock' && soleEffect.scope === 'session');
  const mayWrite = runsUnknownSql || (statementsMayWrite(request) && !onlyUsesSessionLock);
  const mayWriteDespiteClassification = usedStaleCatalog || queries.some(mayWriteUnnoticed);
  const changedCommitSettings = COMMIT_SETTINGS.filter(setting =>
    boundEffects.some(each => mayChangeSetting(each, name => name === setting)),
  );
  const signalsBackend = request.executedTexts.some(({ parsed }) => calls(parsed, /^pg_(?:cancel|terminate)_backend$/));
  return {
    queries,
    altersSystem: statements.some(({ facts }) => facts.has('alters-system')),
    hasUnknownText: statements.some(each => each.kind === 'unknown'),
    mayWrite,
    mayWriteDespiteClassification,
    mayCommitInternally: statements.some(({ facts }) => facts.has('may-commit')),
    sideEffects,
    callsStatefulCode,
    mayChangeSearchPath: sideEffects !== 'nothing' || texts.some(mayChangeSearchPath),
    mayChangeSettings:
      sideEffects !== 'nothing' || callsStatefulCode || effects.some(({ kind }) => !kind.endsWith('-cursor')),
    dependsOnTime: queries.some(each => each.dependsOnTime),
    mayUseTransactionTime: usesTime,
    readsBackendPid: request.executedTexts.some(
      ({ parsed }) => calls(parsed, /^pg_backend_pid$/) && parsed.referencedNames.relations.length === 0,
    ),
    signalsBackend,
    concernsOtherClients: signalsBackend || statements.some(({ type }) => type === 'whole-database'),
    updatesExtension: request.statements.some(({ facts }) => facts.has('updates-extension')),
    changedCommitSettings,
    mayChangeCommitSettings:
      changedCommitSettings.length > 0 ||
      sideEffects !== 'nothing' ||
      callsStatefulCode ||
      effects.some(({ kind }) => kind === 'execute') ||
      statements.some(({ type }) => type === 'do-block'),
    explicitLocks: findExplicitLocks(request),
    readsStatistics: statements.some(
      ({ facts }) => facts.has('reads-statement-statistics') || facts.has('reads-usage-statistics'),
    ),
    unresolvedNames: queries.flatMap(listUnresolvedNames),
    checkout: {
      runsQueries: statements.some(({ kind }) => kind !== 'session' && kind !== 'transaction'),
      mayWrite: mayWrite || mayWriteDespiteClassification,
      isComplete: complete,
      runsUnknownSql: sideEffects !== 'nothing',
      readsSequenceState: effects.some(readsSequenceState),
      // Only a backend without other clients' names shows which settings the code defines.
      readsSettings: callsStatefulCode || queries.some(readsSettings),
      keepsConnection: effects.some(pinsSessionToBackend) || statements.some(({ kind }) => kind === 'transaction'),
      mayChangeSearchPath: callsStatefulCode || effects.some(changesNameResolution),
      setsSearchPath: effects.some(changesNameResolution),
      usesAmbiguousDeclarations: queries.some(each => each.usesAmbiguousDeclarations),
      createsFirstTemporaryObject: effects.some(({ kind }) => kind === 'temporary-object'),
      definedSettingNames: customSettingNamesDefinedBy(boundEffects),
      isSetup: false,
      allowsEarlierStatement: true,
    },
    reason: (queries.find(each => each.destination === destination) ?? queries[0])?.reason ?? routeReason('empty'),

    statusAfter: {
      I: predictStatusAfterStatements(statements, 'I'),
      T: predictStatusAfterStatements(statements, 'T'),
      E: predictStatusAfterStatements(statements, 'E'),
    },
    endsTransaction: statements.some(isEndOfTransaction),
    hasCommit: statements.some(isCommit),
    hasRollback: statements.some(isRollbackOrRollbackTo),
    takesSnapshot: statements.some(takesSnapshot),
    mustRunBeforeFirstSnapshot:
      (first?.kind === 'transaction' && first.control.kind === 'begin') ||
      effects.some(({ kind }) => kind === 'import-snapshot' || kind === 'set-transaction'),
    loneControl: isSelfContained && statements.length === 1 ? findLoneControl(request, queries) : null,
    isPlainCommit: isFullyKnown && isPlainEnd(request) && statements.some(isCommit),
    isPlainEnd: isSelfContained && statements.length <= 1 && queries.every(isPlainEnd),
    isSetup,
    isRepeatableSetup: isSetup && hasRepeatableMessages(request, queries),
    setsLocalCustomSettings:
      effects.length > 0 &&
      effects.every(each => each.kind === 'set-config' && each.scope === 'transaction' && each.name?.includes('.')) &&
      queries.every(each => each.onlySetsConstants) &&
      hasOnly(({ kind }) => kind === 'read'),

    openPortals,
    mayFetchFromPortalLater: isStreaming || mayFetchFromPortalLater(request),
    onlyFetchesFromPortals: kind === 'extended' && messages.every(namesNoStatement),
    beginsByEndingUnnamedPortal: beginsByEndingUnnamedPortal(request),

    hasRouterCommand: queries.some(each => each.destination === 'router'),
    mayBeLocal: queries.every(each =>
      each.effectsByStatement.every(([effect]) => effect && effect.kind !== 'set-config'),
    ),
    isOnlySetOrShow: hasOnly(isSetOrShow),
    isOnlyStatelessDdlOrControl:
      isFullyKnown && hasOnly(each => each.kind === 'transaction' || each.facts.has('stateless')),
    isOnlyQueriesOrDml: statements.every(isQueryOrDml),
    setupServer: isFullyKnown ? findSetupServer(queries) : null,
    isSyntacticallyRead: hasOnly(isReadOrCopyOut) && queries.every(each => each.statements.length > 0),
    onlyReads: isReadWithoutEffects && statements.every(({ kind }) => kind === 'read'),
    soleEffect,
    onlySelectsLiterals: complete && queries.every(each => each.onlySelectsLiterals),
    isPlainRead: hasOnlyPlainReads && openPortals === 'none',
    isLimitedRead: hasOnlyPlainReads && (openPortals === 'unnamed' || openPortals === 'paged'),
    canRunInReplicaTransaction: !runsUnknownSql && queries.every(isReplicaSafeInTransaction),
    isSingleStatelessExecution:
      complete && !request.hasNextPart && statements.length === 1 && (kind === 'query' || areStateless(messages)),
    isMultiplexable: isReadWithoutEffects && queries.every(each => each.isMultiplexable),
    isShareable:
      complete && !!queries[0]?.isShareable && !usedStaleCatalog && (kind === 'query' || bindsOnce(messages)),
  };
}

function findExplicitLocks({ statements, effects }: ClientRequest): RequestDescription['explicitLocks'] {
  const locksTable = statements.some(({ type }) => type === 'lock-table');
  if (locksTable || effects.some(({ kind }) => kind === 'advisory-lock')) return 'unverifiable';
  if (effects.some(({ kind }) => kind === 'execute')) return 'possible';
  return statements.some(({ facts }) => facts.has('may-lock-rows')) ? 'possible' : null;
}

const calls = ({ functions }: ParsedQuery, pattern: RegExp): boolean =>
  functions.some(({ name }) => pattern.test(name));

function getSideEffectsOfCalledCode(request: ClientRequest, queries: readonly ParsedQuery[]): SideEffectLevel {
  if (isLargeObjectCall(request.messages)) return 'nothing';
  if (request.kind === 'function') return 'unknown';
  if (queries.some(({ sideEffects }) => sideEffects === 'unknown' || sideEffects === 'permanent')) return 'unknown';
  const runsUnseenCode = request.runsUnknownSql || request.usedStaleCatalog;
  if (runsUnseenCode || queries.some(({ sideEffects }) => sideEffects === 'state')) return 'state';
  return queries.some(({ sideEffects }) => sideEffects === 'settings') ? 'settings' : 'nothing';
}

const mayWriteUnnoticed = ({ followsReplicaHint, effects }: ParsedQuery): boolean =>
  followsReplicaHint || effects.some(({ kind }) => kind === 'fetch-cursor' || kind === 'declare-cursor');

const listUnresolvedNames = ({ unknownRelations, unknownFunctions }: ParsedQuery): readonly string[] =>
  unknownRelations.concat(unknownFunctions.map(({ schema, name }) => `${schema ?? ''}.${name}()`));

/** Returns true if the text itself reads a setting that may be a custom one. */
const readsSettings = (query: ParsedQuery): boolean =>
  calls(query, /^current_setting$/) ||
  query.statements.some(({ type, subject }) => type === 'do-block' || (type === 'show' && subject.includes('.')));

const isSetOrShow = (statement: Statement): boolean =>
  statement.kind === 'session'
    ? ['set', 'reset', 'reset-all'].includes(statement.effect.kind)
    : statement.type === 'show';

const isReadOrCopyOut = (statement: Statement): boolean =>
  statement.kind === 'read' || (statement.kind === 'copy' && statement.direction === 'out');

function isPlainEnd(group: Pick<ParsedQuery, 'statements'>): boolean {
  const control = getSoleTransactionControl(group);
  return (control?.kind === 'commit' || control?.kind === 'rollback') && !control.chain;
}

function findLoneControl(request: ClientRequest, queries: readonly ParsedQuery[]): RequestDescription['loneControl'] {
  const kinds = queries.map(
    each => getSoleTransactionControl(each)?.kind ?? (getModesIfOnlySetTransaction(each) && 'set'),
  );
  if (kinds.includes(null) || !usesOnlyNewPortals(request)) return null;
  if (kinds.every(kind => kind === 'begin')) return 'begin';
  if (!kinds.every(kind => kind === 'commit' || kind === 'rollback' || kind === 'set')) return null;
  return kinds.includes('set') ? 'set-transaction' : 'end';
}

function hasRepeatableMessages(
  { kind, messages, statements }: ClientRequest,
  queries: readonly ParsedQuery[],
): boolean {
  if (queries.some(readsSettings) || statements.some(({ type }) => type === 'show')) return false;
  if (kind !== 'extended') return true;
  return (
    EXECUTIONS.test(listMessageTypes({ messages })) &&
    messages.every(message => !getPortalName(message)) &&
    (queries.every(each => each.onlySetsConstants) || !messages.some(hasRowLimit))
  );
}

/** Matches a request in which each Bind is followed by its only Execute. */
const EXECUTIONS = /^(?:[CPD]|Bd?E)*[SH]$/;

const { bind, execute, close, sync, flush } = FrontendMessageType;

const hasRowLimit = (message: ClientMessage): boolean => message.type === execute && getRowLimit(message) > 0;

const namesNoStatement = ({ type, targetsPortal }: ClientMessage): boolean =>
  targetsPortal || type === execute || type === close || type === sync || type === flush;

const areStateless = (messages: readonly ClientMessage[]): boolean =>
  messages.length <= MAX_STATELESS_MESSAGES &&
  messages.every(each => (each.statement === null ? each.type === sync : each.type !== close && !hasRowLimit(each)));

/** Returns true if all messages but the last concern one statement, and bind it once, to the unnamed portal. */
function bindsOnce(messages: readonly ClientMessage[]): boolean {
  const [first, second] = messages.filter(({ type }) => type === bind);
  if (first === undefined || second !== undefined || !bindsUnnamedPortal(first)) return false;
  return messages.slice(0, -1).every(({ statement }) => statement === first.statement);
}
