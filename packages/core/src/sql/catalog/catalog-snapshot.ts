// Summarizes a database's catalog for routing: which functions, relations, operators and types need the primary, and
// which have session side effects.
//
// The catalog rows become a dependency graph. A node ID is a letter followed by an OID or a name: `r` for reading a
// relation, `w` for writing to a relation, `f` for a function, `t` for a type and `b` for a built-in function. `*`
// stands for any statement and `d` for any DDL. PostgreSQL records no dependencies for most function bodies, so those
// edges come from matching the words in a function's source against the names in the catalog. The statement
// classifier's lookups are answered from the transitive closure of the graph.

import { getLocalRelationScope } from '../builtins/functions.ts';
import type { FunctionCall } from '../statement/parsed-query.ts';
import { maxSideEffectLevel, type SideEffectLevel } from '../statement/side-effects.ts';
import { type CatalogLookup, ORDINARY_TABLE_EFFECTS, type RelationEffects } from './database-facts.ts';
import {
  computeDependencyClosure,
  type DependencyClosure,
  type DirectEffects,
  NO_EFFECTS,
  type TransitiveEffects,
} from './dependency-closure.ts';
import {
  DYNAMIC_SQL_EXTENSION_FUNCTIONS,
  EXTENSION_FUNCTIONS_WITH_HIDDEN_SESSION_STATE,
  REPLICA_SAFE_EXTENSION_FUNCTIONS,
} from './extensions.ts';
import {
  analyzeFunctionSource,
  type FunctionSourceAnalysis,
  getBuiltinPrimaryOnlyReason,
  getBuiltinSideEffectLevel,
} from './function-source.ts';
import { hasMislabeledImmutableFunction } from './mislabeled-immutable.ts';
import {
  type CatalogRows,
  CURRENT_TIME_CALL_MARKER,
  CURRVAL_CALL_MARKER,
  type FunctionRow,
  type NonReplicatedRelationKind,
  type RelationNameRow,
  STATEMENT_TIMESTAMP_CALL_MARKER,
} from './queries.ts';

/** Why a relation of each kind cannot be read on a replica. */
const PRIMARY_REASON_BY_KIND: Readonly<Record<NonReplicatedRelationKind, string | null>> = {
  '': null,
  sequence: 'a sequence, of which replicas are told ahead',
  foreign: 'a foreign table',
  unlogged: 'an unlogged table, which replicas do not have',
  storage: 'a table of an access method of its own',
};

/**
 * Combines the effects of two objects, for example two objects with the same name. For each kind of effect, the more
 * restrictive value wins.
 */
const mergeEffects = (a: TransitiveEffects, b: TransitiveEffects): TransitiveEffects => ({
  primaryReason: a.primaryReason ?? b.primaryReason,
  sideEffects: maxSideEffectLevel(a.sideEffects, b.sideEffects),
  dependsOnTime: a.dependsOnTime === true || b.dependsOnTime === true,
  ...((a.usesUnloggedData || b.usesUnloggedData) && { usesUnloggedData: true }),
});

/** An immutable summary of one database's catalog at one point in time. It keeps only what routing and pooling need. */
export class CatalogSnapshot implements CatalogLookup {
  readonly implicitCastEffects: TransitiveEffects;
  readonly worstSideEffect: SideEffectLevel;
  /** The names of the custom settings that the database's code sets. */
  readonly customSettingNames: ReadonlySet<string>;
  /** The settings that the database's code resets to their login values. `all` stands for any setting. */
  readonly resetSettingNames: ReadonlySet<string>;
  /** True if a function, policy or view reads a setting. */
  readonly readsSettings: boolean;
  /** True if a function, policy, view or default calls currval() or lastval(). */
  readonly readsSequenceState: boolean;
  /**
   * True if a function or another object's definition calls statement_timestamp(). For an autocommit statement, that
   * call returns the transaction's start time in a simple query, and a later time in an extended query.
   */
  readonly readsStatementTime: boolean;
  /**
   * True if cached plans can contain values that were computed at planning time and depend on the session. That happens
   * if a function:
   * - is wrongly declared immutable,
   * - contains a time literal such as `'today'`, or
   * - runs with other parser settings or as another role.
   *
   * On a dedicated connection, such a value comes from the client's own session. On a shared connection, the value
   * could come from another client.
   */
  readonly hasSessionDependentPlans: boolean;
  /**
   * True if some function can cache plans that other clients must not reuse, for example because it runs SET LOCAL
   * ROLE. Every such function has a session side effect, so this flag matters only for statements with session side
   * effects. In contrast, `hasSessionDependentPlans` matters for all statements.
   */
  readonly mayCacheUnshareablePlans: boolean;
  /**
   * True if code declares variables using a table or type name that exists in several schemas. PL/pgSQL resolves such a
   * name once per connection, with the first caller's search path, so a later client with another search path would get
   * the wrong type.
   */
  readonly hasAmbiguousDeclarations: boolean;
  /** The session side effects that any DDL may have through event triggers. */
  readonly ddlSideEffects: SideEffectLevel;
  /**
   * True if the database has foreign tables. A transaction may then commit on a foreign server before it commits
   * locally.
   */
  readonly hasForeignTables: boolean;
  readonly hasUnloggedTables: boolean;
  /** True if code in the database may take a session-level advisory lock. */
  readonly mayTakeSessionLocks: boolean;
  readonly #nameIndex: NameIndex;
  readonly #closure: DependencyClosure;
  /**
   * The node IDs of the relations that depend on an object that needs the primary. An example is a table whose policy
   * calls a function that writes. The relation's own kind, such as unlogged or foreign, plays no part here.
   */
  readonly #idsWithPrimaryOnlyDependency: ReadonlySet<string>;

  constructor(catalog: CatalogRows) {
    const nameIndex = new NameIndex(catalog);
    const nodes = new Map<string, DirectEffects>(nameIndex.primaryOnlyRelations());
    const edges: [string, string][] = catalog.dependencies.map(([from, to]) => [
      nameIndex.toNodeId(from),
      nameIndex.toNodeId(to),
    ]);
    const allSourceFacts = [...catalog.sourceFacts.values()];
    const settingReaders = catalog.builtinCalls.filter(([, name]) => name === 'current_setting');
    this.readsSettings =
      settingReaders.length > 0 || allSourceFacts.some(({ calledNames }) => calledNames.has('current_setting'));
    this.readsSequenceState =
      catalog.builtinCalls.some(([, name]) => SEQUENCE_STATE_READERS.has(name)) ||
      allSourceFacts.some(({ calledNames }) => calledNames.has('currval') || calledNames.has('lastval'));
    this.readsStatementTime =
      catalog.builtinCalls.some(([, name]) => name === STATEMENT_TIMESTAMP_CALL_MARKER) ||
      allSourceFacts.some(({ calledNames }) => calledNames.has('statement_timestamp'));
    this.hasSessionDependentPlans =
      allSourceFacts.some(({ hasTimeLiteral, changesParseContext }) => hasTimeLiteral || changesParseContext) ||
      hasMislabeledImmutableFunction(catalog, nameIndex);
    this.mayCacheUnshareablePlans = allSourceFacts.some(({ mayCacheUnshareablePlans }) => mayCacheUnshareablePlans);
    this.hasAmbiguousDeclarations = allSourceFacts.some(({ declaredNames }) =>
      [...declaredNames].some(name => nameIndex.isAmbiguous(name)),
    );
    for (const [from, name] of catalog.builtinCalls) {
      if (name === 'current_setting' || name === CURRVAL_CALL_MARKER || name === STATEMENT_TIMESTAMP_CALL_MARKER)
        continue;
      nodes.set(
        `b${name}`,
        name === CURRENT_TIME_CALL_MARKER
          ? TIME_DEPENDENT_EFFECTS
          : { primaryReason: getBuiltinPrimaryOnlyReason(name) ?? name, sideEffects: getBuiltinSideEffectLevel(name) },
      );
      edges.push([nameIndex.toNodeId(from), `b${name}`]);
    }
    // Most relations have no effects or dependencies and can be left out of the graph.
    const relevantIds = new Set([...nodes.keys(), ...edges.map(([from]) => from)]);
    // Dynamic SQL may use any relation.
    for (const id of relevantIds) if (id.startsWith('r') || id.startsWith('w')) edges.push([ANY_RELATION_NODE_ID, id]);
    const settings = new Set<string>();
    this.hasUnloggedTables = catalog.relations.some(([, kind]) => kind === 'unlogged');
    for (const row of catalog.functions) {
      const id = `f${row[0]}`;
      edges.push([ANY_FUNCTION_NODE_ID, id]);
      const sourceFacts = catalog.sourceFacts.get(row[0]) ?? null;
      const effects = getDirectFunctionEffects(row, sourceFacts);
      nodes.set(id, hasUnreadSource(row, catalog) ? { ...effects, usesUnloggedData: this.hasUnloggedTables } : effects);
      if (sourceFacts === null) continue;
      for (const to of nameIndex.findReferencedIds(sourceFacts))
        if (to.startsWith('f') || WILDCARD_IDS.has(to) || relevantIds.has(to)) edges.push([id, to]);
      for (const name of sourceFacts.customSettingNames) settings.add(name);
    }
    this.customSettingNames = settings;
    this.resetSettingNames = new Set(allSourceFacts.flatMap(({ resetSettingNames }) => [...resetSettingNames]));
    this.hasForeignTables = catalog.relations.some(([, kind]) => kind === 'foreign');
    this.mayTakeSessionLocks =
      catalog.functions.some(row => hasUnreadSource(row, catalog)) ||
      catalog.builtinCalls.some(([, name]) => SESSION_LOCK_FUNCTIONS.includes(name)) ||
      allSourceFacts.some(
        ({ calledNames, mayCallAnyFunction }) =>
          mayCallAnyFunction || SESSION_LOCK_FUNCTIONS.some(name => calledNames.has(name)),
      );
    this.#nameIndex = nameIndex;
    this.#closure = computeDependencyClosure(nodes, edges, id => nameIndex.getDisplayName(id));
    this.#idsWithPrimaryOnlyDependency = new Set(
      edges.flatMap(([from, to]) =>
        from.startsWith('r') && this.#closure.getEffects(to).primaryReason !== null ? [from] : [],
      ),
    );
    this.implicitCastEffects = this.#closure.getEffects('*');
    this.worstSideEffect = this.#closure.worstSideEffect;
    this.ddlSideEffects = this.#closure.getEffects('d').sideEffects;
  }

  getFunctionEffects({ schema, name }: FunctionCall): TransitiveEffects | null {
    const functionIds = this.#nameIndex.functionIdsByName.get(schema === null ? name : `${schema}.${name}`);
    return functionIds === undefined ? null : this.#mergeEffectsOf(functionIds);
  }

  /**
   * Returns the effects of reading and writing a relation, or null if the relation is unknown. If `schema` is null, the
   * effects of all relations with this name are merged.
   */
  getRelationEffects(schema: string | null, name: string): RelationEffects | null {
    const schemas = this.#nameIndex.schemasByRelation.get(name);
    if (schemas === undefined || (schema !== null && !schemas.includes(schema))) return null;
    let effects = ORDINARY_TABLE_EFFECTS;
    let dependsOnPrimaryOnly = false;
    for (const candidate of schema === null ? schemas : [schema]) {
      const readEffects = this.#closure.getEffects(`r${candidate}.${name}`);
      const writeEffects = this.#closure.getEffects(`w${candidate}.${name}`);
      if (readEffects === NO_EFFECTS && writeEffects === NO_EFFECTS) continue;
      const { primaryReason, sideEffects, dependsOnTime = false, ...unlogged } = mergeEffects(effects, readEffects);
      dependsOnPrimaryOnly ||= this.#idsWithPrimaryOnlyDependency.has(`r${candidate}.${name}`);
      const isPrimaryOnlyByKind =
        !dependsOnPrimaryOnly &&
        (effects.isPrimaryOnlyByKind || this.#nameIndex.getRelationKind(candidate, name) !== '');
      effects = {
        primaryReason,
        sideEffects,
        dependsOnTime,
        ...unlogged,
        ...((effects.writeUsesUnloggedData || writeEffects.usesUnloggedData) && { writeUsesUnloggedData: true }),
        isPrimaryOnlyByKind,
        writeSideEffects: maxSideEffectLevel(
          effects.writeSideEffects,
          maxSideEffectLevel(sideEffects, writeEffects.sideEffects),
        ),
      };
    }
    return effects;
  }

  getOperatorEffects(name: string): TransitiveEffects {
    return this.#mergeEffectsOf(this.#nameIndex.operatorFunctionIdsByName.get(name) ?? []);
  }

  /**
   * Returns the effects of casting to the type. Relations are looked up too, because a relation's name is also the name
   * of its row type.
   */
  getTypeEffects(name: string): TransitiveEffects {
    return mergeEffects(
      this.#mergeEffectsOf(this.#nameIndex.typeIdsByName.get(name) ?? []),
      this.getRelationEffects(null, name) ?? NO_EFFECTS,
    );
  }

  getFieldEffects(name: string): TransitiveEffects {
    return this.#mergeEffectsOf(this.#nameIndex.fieldFunctionIdsByName.get(name) ?? []);
  }

  getCodeBlockEffects(text: string): TransitiveEffects {
    const sourceFacts = analyzeFunctionSource(text, 'plpgsql');
    return mergeEffects(sourceFacts, this.#mergeEffectsOf([...this.#nameIndex.findReferencedIds(sourceFacts)]));
  }

  #mergeEffectsOf(ids: readonly string[]): TransitiveEffects {
    let merged = NO_EFFECTS;
    for (const id of ids) merged = mergeEffects(merged, this.#closure.getEffects(id));
    return merged;
  }
}

const TIME_DEPENDENT_EFFECTS: DirectEffects = { ...NO_EFFECTS, dependsOnTime: true };
const SEQUENCE_STATE_READERS: ReadonlySet<string> = new Set(['currval', 'lastval', CURRVAL_CALL_MARKER]);

const SESSION_LOCK_FUNCTIONS: readonly string[] = [
  'pg_advisory_lock',
  'pg_advisory_lock_shared',
  'pg_try_advisory_lock',
  'pg_try_advisory_lock_shared',
];

/** Returns true for a function whose source the router cannot analyze. Such a function may run any SQL. */
const hasUnreadSource = ([id, , , kind]: FunctionRow, { sourceFacts }: CatalogRows): boolean =>
  kind === 'opaque' || kind === 'session-variables' || (kind === 'source' && !sourceFacts.has(id));

const ANY_RELATION_NODE_ID = 'anything';
const ANY_FUNCTION_NODE_ID = 'any function';
const WILDCARD_IDS: ReadonlySet<string> = new Set([ANY_RELATION_NODE_ID, ANY_FUNCTION_NODE_ID]);

function getDirectFunctionEffects(
  [, , name, kind]: FunctionRow,
  sourceFacts: FunctionSourceAnalysis | null,
): DirectEffects {
  switch (kind) {
    case 'trusted':
      return DYNAMIC_SQL_EXTENSION_FUNCTIONS.has(name)
        ? { primaryReason: 'runs a text', sideEffects: 'state' }
        : NO_EFFECTS;
    case 'source':
      return sourceFacts ?? { primaryReason: 'too long to be read', sideEffects: 'unknown' };
    case 'volatile':
      return REPLICA_SAFE_EXTENSION_FUNCTIONS.has(name)
        ? NO_EFFECTS
        : {
            primaryReason: 'volatile',
            sideEffects: EXTENSION_FUNCTIONS_WITH_HIDDEN_SESSION_STATE.has(name) ? 'unknown' : 'state',
          };
    case 'trigger':
      return { primaryReason: 'volatile', sideEffects: 'nothing' };
    case 'opaque':
      return { primaryReason: 'in a language that is not read', sideEffects: 'state' };
    case 'session-variables':
      return { primaryReason: 'keeps variables for the session', sideEffects: 'unknown' };
    default:
      return kind satisfies never;
  }
}

/** Resolves names to graph node IDs and back. Relations are identified by name, all other objects by OID. */
class NameIndex {
  /** For each relation name, the schemas that contain such a relation. */
  readonly schemasByRelation: Map<string, readonly string[]> = new Map();
  /** Function node IDs, keyed by both `name` and `schema.name`. */
  readonly functionIdsByName: Map<string, string[]> = new Map();
  /** The node IDs of the functions that can be called with field syntax, as in `row.name`. */
  readonly fieldFunctionIdsByName: Map<string, string[]> = new Map();
  readonly operatorFunctionIdsByName: Map<string, string[]> = new Map();
  readonly typeIdsByName: Map<string, string[]> = new Map();
  /**
   * The kind of each relation that cannot be read on a replica, such as a sequence or an unlogged table. Keyed by
   * `schema.name`.
   */
  readonly #relationKinds: Map<string, NonReplicatedRelationKind> = new Map();
  readonly #functionNamesById: Map<string, string> = new Map();
  readonly #relationNamesByOid: Map<string, string> = new Map();
  readonly #relationNameRows: readonly RelationNameRow[];

  constructor(catalog: CatalogRows) {
    this.#relationNameRows = catalog.relationNames;
    for (const [schema, kind, names] of catalog.relations) {
      const singleSchema = [schema];
      for (const name of names.split('\u0001')) {
        // Most names occur in one schema only, so those relations share a single array.
        const existing = this.schemasByRelation.get(name);
        this.schemasByRelation.set(name, existing === undefined ? singleSchema : [...existing, schema]);
        if (kind !== '') this.#relationKinds.set(`${schema}.${name}`, kind);
      }
    }
    for (const [id, schema, name] of catalog.relationNames)
      this.#relationNamesByOid.set(String(id), `${schema}.${name}`);
    for (const [id, schema, name, , , isCallableAsField] of catalog.functions) {
      addToIndex(this.functionIdsByName, name, `f${id}`);
      addToIndex(this.functionIdsByName, `${schema}.${name}`, `f${id}`);
      this.#functionNamesById.set(`f${id}`, `${schema}.${name}()`);
      if (isCallableAsField) addToIndex(this.fieldFunctionIdsByName, name, `f${id}`);
    }
    for (const [, name, functionId] of catalog.operators)
      addToIndex(this.operatorFunctionIdsByName, name, `f${functionId}`);
    // PostgreSQL names the array type by prefixing an underscore.
    for (const [id, , name] of catalog.types)
      for (const candidate of [name, `_${name}`]) addToIndex(this.typeIdsByName, candidate, `t${id}`);
  }

  /**
   * Returns true if several relations or types have this name, so that the meaning of the name depends on the search
   * path.
   */
  isAmbiguous(name: string): boolean {
    return (this.schemasByRelation.get(name)?.length ?? 0) > 1 || (this.typeIdsByName.get(name)?.length ?? 0) > 1;
  }

  getRelationKind(schema: string, name: string): NonReplicatedRelationKind {
    return this.#relationKinds.get(`${schema}.${name}`) ?? '';
  }

  /** Converts an edge endpoint to a node ID by replacing a relation's OID with its qualified name. */
  toNodeId(endpoint: string): string {
    const letter = endpoint.charAt(0);
    return letter === 'r' || letter === 'w'
      ? letter + (this.#relationNamesByOid.get(endpoint.slice(1)) ?? endpoint.slice(1))
      : endpoint;
  }

  getDisplayName(id: string): string {
    const letter = id.charAt(0);
    return letter === 'r' || letter === 'w' ? id.slice(1) : (this.#functionNamesById.get(id) ?? '');
  }

  /**
   * Yields the node ID and direct effects of each relation that needs the primary regardless of its dependencies: a
   * server-specific or session-specific system view, a sequence, an unlogged table and so on.
   */
  *primaryOnlyRelations(): IterableIterator<readonly [id: string, effects: DirectEffects]> {
    for (const [, schema, name] of this.#relationNameRows) {
      const scope = schema === 'pg_catalog' ? getLocalRelationScope(schema, name) : null;
      if (scope !== null)
        yield [`r${schema}.${name}`, { primaryReason: `tells of the ${scope}`, sideEffects: 'nothing' }];
      // A built-in rewrite rule turns an UPDATE of pg_settings into a SET, even through a view.
      if (scope !== null && name === 'pg_settings')
        yield [`w${schema}.${name}`, { primaryReason: 'UPDATE', sideEffects: 'state' }];
    }
    for (const [qualifiedName, kind] of this.#relationKinds) {
      const effects: DirectEffects = {
        primaryReason: PRIMARY_REASON_BY_KIND[kind],
        sideEffects: 'nothing',
        usesUnloggedData: kind === 'unlogged',
      };
      yield [`r${qualifiedName}`, effects];
      if (kind === 'unlogged') yield [`w${qualifiedName}`, effects];
      // The remote server may commit a write to a foreign table even if the local transaction is lost. Marking the
      // write as a side effect prevents the router from replaying the write after a failover.
      if (kind === 'foreign')
        yield [`w${qualifiedName}`, { primaryReason: PRIMARY_REASON_BY_KIND[kind], sideEffects: 'state' }];
    }
  }

  /**
   * Yields the ID of every node that the words in a function's source may refer to. A function that needs the primary
   * is assumed to write to every relation that its source names.
   */
  *findReferencedIds(sourceFacts: FunctionSourceAnalysis): IterableIterator<string> {
    for (const word of sourceFacts.identifiers) {
      for (const schema of this.schemasByRelation.get(word) ?? []) {
        yield `r${schema}.${word}`;
        // Write edges to pg_catalog are skipped. The only relevant write to pg_catalog is an UPDATE of pg_settings, and
        // the source analysis already detects that.
        if (sourceFacts.primaryReason !== null && schema !== 'pg_catalog') yield `w${schema}.${word}`;
      }
      yield* this.typeIdsByName.get(word) ?? [];
    }
    for (const name of sourceFacts.calledNames) yield* this.functionIdsByName.get(name) ?? [];
    for (const name of sourceFacts.fieldNames) yield* this.fieldFunctionIdsByName.get(name) ?? [];
    for (const name of sourceFacts.operators) yield* this.operatorFunctionIdsByName.get(name) ?? [];
    if (sourceFacts.mayRunDdl) yield 'd';
    if (sourceFacts.mayUseAnyRelation) yield ANY_RELATION_NODE_ID;
    if (sourceFacts.mayCallAnyFunction) yield ANY_FUNCTION_NODE_ID;
  }
}

function addToIndex(index: Map<string, string[]>, name: string, id: string): void {
  const existing = index.get(name);
  if (existing === undefined) index.set(name, [id]);
  else existing.push(id);
}
