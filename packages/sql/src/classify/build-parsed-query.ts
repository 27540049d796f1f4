// Combines the classified statements of one query into a `ParsedQuery` and applies the query's routing hints.

import { analyzeFunctionSource } from '../catalog/function-source.ts';
import type { UnparsedType } from '../statement/facts.ts';
import { NO_HINTS, type RoutingHints } from '../statement/hints.ts';
import type {
  FunctionCall,
  ParsedQuery,
  QueryDestination,
  ReferencedNames,
  ScriptResets,
  Statement,
} from '../statement/parsed-query.ts';
import { type ClassificationReason, toReason } from '../statement/reasons.ts';
import { isTransactionModeSetting } from '../statement/set-statement.ts';
import { maxSideEffectLevel } from '../statement/side-effects.ts';
import { unwrapNode } from '../syntax/parse-tree.ts';
import { takesSnapshot } from '../transaction/modes.ts';
import { type ClassifiedStatement, classifyScannedQuery } from './classify-query.ts';
import { classifyStatement, describeUnparsed, getDoBlockSource } from './classify-statement.ts';
import { collectReferences, type WalkedStatement } from './collect-references.ts';
import { isBareCall, onlySelectsLiterals, onlySetsConstants } from './constant-settings.ts';
import { isKeyLookup } from './key-lookup.ts';
import type { PartialTree } from './parse-statements.ts';
import { findReachedObjects, NO_UNLOGGED_DATA } from './reached-objects.ts';
import type { ClassificationContext } from './resolve-references.ts';
import { resolveScannedQuery, toMissingName } from './scanned-query.ts';
import { findTemporaryFunction } from './temporary-function.ts';

/**
 * Classifies all statements of one query. The statements run on the same server, so the query goes to the primary if
 * any statement needs the primary.
 */
export function buildParsedQuery(tree: PartialTree, hints: RoutingHints, context: ClassificationContext): ParsedQuery {
  const walked: WalkedStatement[] = [];
  const classified: ClassifiedStatement[] = [];
  for (const { stmt: node, scanned } of tree.stmts ?? []) {
    if (node === undefined) continue;
    if (scanned !== undefined) {
      const references = resolveScannedQuery(scanned, context.facts);
      walked.push({ node, references, missingName: toMissingName(scanned) });
      classified.push(classifyScannedQuery(scanned.code, references, context));
      continue;
    }
    const references = collectReferences(unwrapNode(node)?.fields);
    const temporaryFunction = findTemporaryFunction(walked.at(-1)?.node, context.facts);
    walked.push({ node, references });
    classified.push(
      classifyStatement(node, temporaryFunction === null ? context : { ...context, temporaryFunction }, references),
    );
  }
  const statements = classified.map(classification => classification.statement);
  const [destination, reason] = getDestinationWithHints(statements, hints);
  const isMultiplexable =
    destination === 'replica' && classified.length === 1 && classified[0]?.isMultiplexable === true;
  const { unloggedData, usesAmbiguousDeclarations, runsDynamicSql } = findReachedObjects(walked, context.facts);
  const functions = collect(classified, each => each.functions, toQualifiedName);
  const sideEffects = classified.map(each => each.sideEffects).reduce(maxSideEffectLevel, 'nothing');
  return {
    template: null,
    destination,
    reason,
    statements,
    effects: collect(classified, each => each.effects),
    effectsByStatement: classified.map(({ effects }) => (effects.length === 0 ? NO_ITEMS : effects)),
    functions,
    unknownFunctions: collect(classified, each => each.unknownFunctions, toQualifiedName),
    unknownRelations: collect(classified, each => each.unknownRelations, String),
    sideEffects,
    knownSideEffects:
      sideEffects === 'state' && unloggedData.unknownNames.length > 0 && !context.ignoresMissingNames
        ? buildParsedQuery(tree, NO_HINTS, { ...context, ignoresMissingNames: true }).sideEffects
        : sideEffects,
    helperCalls: sideEffects === 'unknown' ? findHelperCalls(tree, functions, context) : null,
    hasReturning: walked.some(({ references }) => references.hasReturning),
    dependsOnTime: classified.some(classification => classification.dependsOnTime === true),
    unloggedData,
    referencedNames: findReferencedNames(walked.filter((_, i) => takesSnapshot(statements[i]!))),
    namesOfWrites: findReferencedNames(walked.filter((_, i) => writesRows(statements[i]!))),
    usesAmbiguousDeclarations,
    runsDynamicSql,
    mayBeRewritten: classified.some(classification => classification.mayBeRewritten === true),
    onlySetsConstants: onlySetsConstants(tree),
    onlySelectsLiterals: onlySelectsLiterals(tree),
    isBareCall: isBareCall(tree),
    isTransactionSetup: hints.route !== 'primary' && classified.every(isTransactionSetup),
    hints,
    followsReplicaHint: destination === 'replica' && statements.some(needsPrimary),
    isMultiplexable,
    isShareable: isMultiplexable && classified[0]?.isRepeatable === true,
    isKeyLookup: isMultiplexable && isKeyLookup(walked[0]?.node, context.facts),
  };
}

function findHelperCalls(
  tree: PartialTree,
  calls: readonly FunctionCall[],
  context: ClassificationContext,
): ParsedQuery['helperCalls'] {
  const names = calls.filter(call => context.facts.getSideEffectsOfHelperCall(call) !== null).map(({ name }) => name);
  if (names.length === 0 || context.knowsHelperArguments) return null;
  return {
    names,
    sideEffects: buildParsedQuery(tree, NO_HINTS, { ...context, knowsHelperArguments: true }).sideEffects,
  };
}

const NO_ITEMS: readonly never[] = [];
const NO_NAMES: ReferencedNames = { relations: [], writtenRelations: [], functions: [], operators: [] };

const toQualifiedName = ({ schema, name }: FunctionCall): string => `${schema ?? ''}\0${name}`;

/**
 * Joins the items of all sources. With `toKey`, only the first of equal items is kept. The result has no spare
 * capacity, because thousands of classifications stay in memory.
 */
function collect<Source, Item>(
  sources: readonly Source[],
  getItems: (source: Source) => Iterable<Item>,
  toKey?: (item: Item) => string,
): readonly Item[] {
  const items: Item[] = [];
  for (const source of sources) for (const item of getItems(source)) items.push(item);
  if (items.length === 0) return NO_ITEMS;
  if (items.length === 1 || toKey === undefined) return items.slice();
  return [...new Map(items.map(item => [toKey(item), item])).values()];
}

const writesRows = (statement: Statement): boolean =>
  statement.kind === 'copy' ? statement.direction === 'in' : statement.kind === 'write' && statement.type !== 'ddl';

function findReferencedNames(statements: readonly WalkedStatement[]): ReferencedNames {
  if (statements.length === 0) return NO_NAMES;
  const parts = statements.map(({ node, references }) => {
    const { relations, writtenRelations, calls, operators } = references;
    const unwrapped = unwrapNode(node);
    if (unwrapped?.type !== 'DoStmt') return { relations, writtenRelations, calls, operators };
    const { identifiers, calledNames } = analyzeFunctionSource(getDoBlockSource(unwrapped.fields), 'plpgsql');
    const toNames = (names: Iterable<string>) => [...names].map(name => ({ schema: null, name }));
    return { relations, writtenRelations: toNames(identifiers), calls: toNames(calledNames), operators };
  });
  // A prefix plus is left out, because `+1` has the same fingerprint as `1`.
  const listOperators = ({ operators }: (typeof parts)[number]): string[] =>
    [...operators.keys()].filter(name => name !== '+' || operators.get(name)!.some(({ maxCount }) => maxCount !== 1));
  return {
    relations: collect(parts, each => each.relations, toQualifiedName),
    writtenRelations: collect(parts, each => each.writtenRelations, toQualifiedName),
    functions: collect(parts, each => each.calls.map(({ name }) => name), String),
    operators: collect(parts, listOperators, String),
  };
}

const SAVEPOINT_COMMANDS: ReadonlySet<string> = new Set(['savepoint', 'release', 'rollback-to']);
/**
 * MediaWiki, pgJDBC and SQLAlchemy ask for these settings between reads. Other settings may differ between the servers
 * on purpose, and the transaction could then not move.
 */
const SETTINGS_SHOWN_ON_REPLICAS: ReadonlySet<string> = new Set([
  'default_transaction_read_only',
  'standard_conforming_strings',
  'transaction_isolation',
]);

function isTransactionSetup({ statement, onlyCallsSetConfig = false }: ClassifiedStatement): boolean {
  if (statement.kind === 'transaction') return SAVEPOINT_COMMANDS.has(statement.control.kind);
  if (statement.type === 'show') return SETTINGS_SHOWN_ON_REPLICAS.has(statement.subject);
  if (statement.kind !== 'session') return statement.kind === 'read' && onlyCallsSetConfig;
  const { effect } = statement;
  return (effect.kind === 'set' || effect.kind === 'reset') && !isTransactionModeSetting(effect.name);
}

/** Returns the classification of a query that was not parsed. It goes to the primary, and may do anything. */
export function buildUnknownQuery(
  type: UnparsedType,
  hints: RoutingHints = NO_HINTS,
  resets?: ScriptResets,
): ParsedQuery {
  return {
    template: null,
    destination: 'primary',
    reason: toReason(type),
    statements: [{ ...describeUnparsed(type), resets }],
    effects: [],
    effectsByStatement: [],
    functions: [],
    unknownFunctions: [],
    unknownRelations: [],
    sideEffects: 'unknown',
    knownSideEffects: 'unknown',
    helperCalls: null,
    hasReturning: true,
    dependsOnTime: false,
    unloggedData: NO_UNLOGGED_DATA,
    referencedNames: NO_NAMES,
    namesOfWrites: NO_NAMES,
    usesAmbiguousDeclarations: false,
    runsDynamicSql: false,
    mayBeRewritten: true,
    onlySetsConstants: false,
    onlySelectsLiterals: false,
    isBareCall: false,
    isTransactionSetup: false,
    hints,
    followsReplicaHint: false,
    isMultiplexable: false,
    isShareable: false,
    isKeyLookup: false,
  };
}

const needsPrimary = ({ facts }: Statement): boolean => facts.has('needs-primary');
const hasSyntaxOfRead = ({ kind }: Statement): boolean => kind === 'read' || kind === 'copy';

function getCombinedDestination(statements: readonly Statement[]): [QueryDestination, ClassificationReason] {
  const first = statements[0];
  if (first === undefined) return ['session', toReason('empty')];
  // A syntax error in one statement fails the whole text.
  const decisive = statements.find(({ type }) => type === 'unparsable') ?? statements.find(needsPrimary);
  if (decisive !== undefined) return ['primary', decisive.reason];
  if (statements.every(hasSyntaxOfRead)) return ['replica', first.reason];
  if (statements.length === 1) return [first.kind === 'router' ? 'router' : 'session', first.reason];
  if (statements.every(statement => statement.kind === 'session')) return ['session', first.reason];
  return ['primary', toReason('several-statements')];
}

const allowsReplicaHint = (statement: Statement): boolean =>
  needsPrimary(statement) ? !statement.facts.has('ignores-hint') : hasSyntaxOfRead(statement);

function getDestinationWithHints(
  statements: readonly Statement[],
  hints: RoutingHints,
): [QueryDestination, ClassificationReason] {
  const [destination, reason] = getCombinedDestination(statements);
  if (hints.route === 'primary' && destination === 'replica') return ['primary', toReason('hint-primary')];
  if (hints.route === 'replica' && destination === 'primary' && statements.every(allowsReplicaHint))
    return ['replica', toReason('hint-replica')];
  return [destination, reason];
}
