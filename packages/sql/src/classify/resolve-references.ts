// Looks up the relations, operators and types of a statement in the router's cached summary of the system catalog.
// These objects can run code that the statement's text does not show, through views, policies, triggers and casts. Such
// code may need the primary or have side effects on the session. The reason codes that end in `-leads` mean that the
// object leads to something that needs the primary.

import { getLocalRelationScope } from '../builtins/functions.ts';
import type { CatalogLookup } from '../catalog/database-facts.ts';
import { NO_EFFECTS, type TransitiveEffects } from '../catalog/dependency-closure.ts';
import type { ClassificationReason, ClassificationReasonCode } from '../statement/reasons.ts';
import { maxSideEffectLevel, type SideEffectLevel } from '../statement/side-effects.ts';
import type { RelationName, StatementReferences } from './collect-references.ts';

/**
 * The combined effects of a statement's relations, operators and types. The effects of explicit function calls are not
 * included.
 */
export interface ReferencedObjectEffects {
  /** Why the statement needs the primary, or null if none of these objects requires it. */
  readonly reason: ClassificationReason | null;
  readonly unknownRelations: readonly string[];
  readonly sideEffects: SideEffectLevel;
  /** True if the result depends on the current time. */
  readonly dependsOnTime: boolean;
  readonly isUnrepeatable: boolean;
}

/**
 * Returns the combined effects of everything that a statement refers to, except its explicit function calls. A relation
 * that is missing from the catalog summary (`facts`) makes the statement need the primary, and has the side effects
 * `ifMissing`.
 */
export function resolveReferencedObjectEffects(
  references: StatementReferences,
  facts: CatalogLookup,
  ifMissing: SideEffectLevel,
): ReferencedObjectEffects {
  const unknownRelations: string[] = [];
  let mayWriteReason: ClassificationReason | null = null;
  let primaryOnlyReason: ClassificationReason | null = null;
  let sideEffects: SideEffectLevel = 'nothing';
  let dependsOnTime = false;
  let isUnrepeatable = references.samplesTable;
  const applyEffects = (code: ClassificationReasonCode, effects: TransitiveEffects): void => {
    dependsOnTime ||= effects.dependsOnTime === true;
    isUnrepeatable ||= effects.isUnrepeatable === true;
    sideEffects = maxSideEffectLevel(sideEffects, effects.sideEffects);
    if (effects.primaryReason === null) return;
    // Only one reason is reported, and callers also use it to decide whether the statement may write. A reason that
    // implies a possible write must therefore win over `relation-of-primary`, which only means that the data is on the
    // primary.
    if (code === 'relation-of-primary') primaryOnlyReason ??= { code, detail: effects.primaryReason };
    else mayWriteReason ??= { code, detail: effects.primaryReason };
  };
  for (const relation of references.relations) {
    const relationEffects = facts.getRelationEffects(relation.schema, relation.name);
    const isServerOrSessionLocal = getLocalRelationScope(relation.schema, relation.name) !== null;
    if (relationEffects !== null)
      applyEffects(
        relationEffects.isPrimaryOnlyByKind || isServerOrSessionLocal ? 'relation-of-primary' : 'relation-leads',
        relationEffects,
      );
    else if (relation.schema !== null || !references.cteNames.has(relation.name))
      unknownRelations.push(formatRelationName(relation));
  }
  for (const name of references.operators.keys())
    applyEffects('operator-leads', facts.getOperatorEffects(name, references));
  for (const name of references.types) applyEffects('type-leads', facts.getTypeEffects(name));
  for (const name of references.fieldNames) applyEffects('function-leads', facts.getFieldEffects(name));
  for (const name of references.indirectionNames)
    applyEffects('function-leads', facts.getFunctionEffects({ schema: null, name }, references) ?? NO_EFFECTS);
  applyEffects('cast-leads', facts.implicitCastEffects);
  sideEffects = maxSideEffectLevel(sideEffects, getWriteSideEffects(references.writtenRelations, facts, ifMissing));
  const [firstUnknownRelation] = unknownRelations;
  if (firstUnknownRelation !== undefined)
    return {
      reason: mayWriteReason ?? { code: 'relation-unknown', detail: firstUnknownRelation },
      unknownRelations,
      sideEffects: maxSideEffectLevel(sideEffects, ifMissing),
      dependsOnTime,
      isUnrepeatable,
    };
  return { reason: mayWriteReason ?? primaryOnlyReason, unknownRelations, sideEffects, dependsOnTime, isUnrepeatable };
}

/**
 * Returns the session side effects that writing to these relations may have through triggers, defaults and check
 * constraints.
 */
function getWriteSideEffects(
  relations: readonly RelationName[],
  facts: CatalogLookup,
  ifMissing: SideEffectLevel,
): SideEffectLevel {
  let sideEffects: SideEffectLevel = 'nothing';
  for (const { schema, name } of relations) {
    // A built-in rule turns an UPDATE of pg_settings into a SET.
    const ofRelation = name === 'pg_settings' ? 'state' : facts.getRelationEffects(schema, name)?.writeSideEffects;
    sideEffects = maxSideEffectLevel(sideEffects, ofRelation ?? ifMissing);
  }
  return sideEffects;
}

const formatRelationName = ({ schema, name }: RelationName): string => (schema === null ? name : `${schema}.${name}`);
